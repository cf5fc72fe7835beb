"""The leases of ephemeral hosts: time limits on their membership, after which their addresses are reclaimed
without an operator.

An ephemeral host (``holder``) renews its lease with any permanent host (``grantor``), and is fenced when the
lease runs out: its containers are cut off from other hosts. It counts from its request, and the grantor
counts twice as long from its response, so no two clocks are compared. Its addresses are reclaimed only when
every permanent host has promised to grant nothing more, and its last grant has run out (``expiry``). The
*coordinator*, the permanent host with the lowest peer ID, takes them over. ``channel.Leases`` is the entry
point.
"""
