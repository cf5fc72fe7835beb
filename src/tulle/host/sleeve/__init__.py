"""The user-space transport: transports frames between the TAP device and the UDP port, encrypted if needed.

``datapath.sleeve`` decides what to do; ``sleeve`` is the main object. Outbound frames pass ``sending`` (with
``segmentation`` and ``ciphers``) and ``udp``. Inbound datagrams pass ``receiving`` (with ``reassembly``
and ``ciphers``).
"""
