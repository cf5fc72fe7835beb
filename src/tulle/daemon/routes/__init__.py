"""The HTTP routes of the daemon; features bring their own. ``listeners`` decides which listener gets which.

Listeners without credentials only read: their routes change nothing and send no packets from containers.
"""
