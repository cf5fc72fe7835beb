"""The leases of ephemeral hosts: time limits on their membership, after which their addresses are reclaimed
without an operator. ``channel.Leases`` is the entry point.

1. An ephemeral host (``holder``) regularly renews its lease with any permanent host (``grantor``).
2. If the lease runs out, the host is fenced: its containers are cut off from other hosts.
3. The host is removed (``expiry``) when every permanent host has promised to grant nothing more, and the last
   grant of each has run out. The *coordinator*, the permanent host with the lowest peer ID, then takes over
   the removed host's addresses.

No two clocks are compared. The ephemeral host counts the lease from the time of its request, and the grantor
counts twice that length from the time of its response. So the host is fenced before its addresses are
reclaimed.
"""
