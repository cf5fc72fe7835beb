"""The I/O of the sleeve: tunnels frames between the TAP device and the mesh's UDP port, encrypted if needed.

``datapath.sleeve``, the *pure part*, opens and probes the paths, and sends its commands to this package. The
module ``sleeve`` has the main object. All of this runs in the daemon's event loop, so no frames are forwarded
while the daemon is stopped.

A *superframe* is a GSO packet of up to 64 KB. A *unit* is what is encrypted as a whole, and may span several
datagrams (``datagram_format``). A *chunk* is the part of a unit in one datagram. A *message* is for the other
daemon, such as a probe, whereas frames are the containers' traffic.

- Paths: ``paths`` is the interface, ``native`` for tulle peers, ``weave`` for Weave Net peers.
  ``path_table`` has the open ones.
- Outbound: ``sending``, ``segmentation``, ``backpressure``. Inbound: ``receive_loop``, ``batch``,
  ``receiving``, ``reassembly``.
- Keys: ``ciphers``, ``keyring``, ``buffers``.
- Through relays: ``end_to_end``, ``inbound_sessions``, ``relayed_datagrams``, ``mss_clamping``,
  ``decryption_failures``.
- The kernel: ``tap``, ``vnet_header``, ``udp``, ``sendmsg``, ``control_messages``, ``event_loop``,
  ``pm_qos``.
"""
