"""TCP connections between peers: handshake, state machine, send queue and rate limits.

At most one connection to each peer is its *link*. If there are two, for example because both ends dialled,
both ends must keep the same connection (``table.choose_survivor``).
"""
