"""The options of the mesh's TCP connections, for the daemon and the simulator."""

KEEP_ALIVE = 5
"""Seconds between TCP keep-alive packets, which also keep the mappings of NAT routers."""

DEAD_AFTER = 20
"""Seconds without a response from the other machine, after which the connection is closed."""

UNACKNOWLEDGED_AFTER = KEEP_ALIVE + 1
"""Seconds without a segment from the other machine, after which a keep-alive packet must have been lost."""

MSS = 536
"""The maximum segment size. Such segments fit into packets of 576 bytes, like the sleeve's smallest
datagrams, so gossip needs no path MTU discovery. TCP makes the other end obey this size too, whatever its
version of tulle. The option must be set before the TCP handshake."""
