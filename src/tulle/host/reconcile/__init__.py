"""The desired state of everything that tulle owns on this machine, and the loop that restores it.

``objects`` and ``routing_rules`` compare themselves with the kernel, and ``reconciler`` restores the
differences. It does not fight another process forever: ``repair_limit`` pauses the repairs, and the status
reports the object.
"""
