"""The I/O of the sleeve: tunnels frames between the TAP device and the mesh's UDP port, encrypted if needed.

``datapath.sleeve``, the *pure part*, decides what to do; ``sleeve`` is the main object. It all runs in the
daemon's event loop, so it forwards nothing while the daemon is stopped.

A *superframe* is a GSO packet of up to 64 KB. A *unit* is what is encrypted as a whole, and may span several
datagrams (``datagram_format``). A *chunk* is the part of a unit in one datagram.

- Paths: ``paths`` is the interface, ``native`` for tulle peers, ``weave`` for Weave Net peers.
- Outbound: ``sending``, ``segmentation``, ``backpressure``. Inbound: ``receive_loop``, ``batch``,
  ``receiving``, ``reassembly``.
- Keys: ``ciphers``, ``keyring``, ``buffers``.
- Through relays: ``end_to_end``, ``inbound_sessions``, ``relayed_datagrams``, ``mss_clamping``,
  ``decryption_failures``.
- The kernel: ``tap``, ``vnet_header``, ``udp``, ``sendmsg``, ``control_messages``, ``event_loop``,
  ``pm_qos``.
"""
