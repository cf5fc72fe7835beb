"""Multicast pruning: frames go only to hosts that have listeners for the group.

Each host gossips its groups (``channel``, ``record``, ``wire``), and ``pruning`` computes the kernel's table
entries from them. Pruning must never lose a frame: a host whose groups are unknown receives everything.
"""
