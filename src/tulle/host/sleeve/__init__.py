"""The sleeve, the userspace UDP transport: tunnels frames between the TAP device and the mesh's UDP port,
encrypted if needed.

``datapath.sleeve`` (the pure part) decides what to do; ``sleeve`` is the main object. Outbound frames pass
``sending`` (with ``segmentation`` and ``ciphers``) and ``udp``. Inbound datagrams pass ``receiving`` (with
``reassembly`` and ``ciphers``). It all runs in the daemon's event loop, so it forwards nothing while the
daemon is stopped.

A *path* is a tunnel to one neighbour. A *superframe* is a GSO packet of up to 64 KB. A *unit* is what is
encrypted as a whole, and may span several datagrams (``datagram_format``).
"""
