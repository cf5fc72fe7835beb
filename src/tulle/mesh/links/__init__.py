"""TCP connections between peers: handshake, state machine, send queue and rate limits.

At most one connection to each peer is its link. If there are two, for example because both ends dialled, both
ends must keep the same connection (``table.choose_survivor``). The other connection is a *duplicate*. A link
that seems dead is *stale*: the peer is silent, or our local address is gone.
"""
