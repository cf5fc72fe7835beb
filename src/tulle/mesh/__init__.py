"""The control plane: TCP connections between peers, the topology, and gossip. Compatible with Weave Net's
mesh.

A *peer* is the daemon of one host, identified by a 48-bit peer ID (``PeerName``); its *nickname* is the host
name. A *link* is the one connection that is kept to a peer, and peers with a link are *neighbours*. The mesh
need not be complete: peers relay messages for each other.

``mesh.Mesh`` is the entry point. ``dialing`` decides where to connect, ``links`` has the state of
connections, ``topology`` the graph and routes, ``gossip`` replicates the state of channels (CRDTs, see
``channel``), and ``wire_protocol`` encodes messages.

The package does no I/O and reads no clock: time and randomness are arguments, and effects are returned as
events. Messages may be lost, repeated or reordered, so every merge must be commutative, associative and
idempotent.
"""
