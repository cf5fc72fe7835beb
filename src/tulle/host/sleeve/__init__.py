"""The userspace transport: moves frames between the TAP device and the UDP port, encrypted if needed.

``datapath.sleeve`` decides what to do; ``sleeve`` is the main object. Outbound frames pass ``sending`` (with
``segmentation`` and ``ciphers``) and ``udp``. Inbound datagrams pass ``receiving`` (with ``reassembly`` and
``ciphers``). It all runs in the daemon's event loop, so it forwards nothing while the daemon is stopped.
"""
