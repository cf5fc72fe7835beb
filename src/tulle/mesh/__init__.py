"""The control plane: TCP connections between peers, the topology, and gossip. Compatible with Weave Net's
mesh.

The mesh need not be complete: peers relay messages for each other.

``mesh.Mesh`` is the entry point, with ``config``, ``mesh_events`` and ``views``. Its parts are:

- ``dialing`` decides where to connect, and ``wire_protocol`` encodes messages; ``inbound`` dispatches them.
- ``links`` has the state of connections; ``handshakes``, ``link_lifecycle`` and ``liveness`` change that
  state. ``eviction`` chooses a link to close at the connection limit.
- ``topology`` has the graph and the routes, which ``topology_updates`` keeps current.
- ``gossip`` replicates the state of each ``channel``.
- Identities and addresses: ``peername``, ``short_ids``, ``peer_summary``, ``peer_addresses``, ``moves``.
  ``releases`` says which versions can share a cluster.
- Timing and limits: ``outages``, ``load``, ``token_bucket``, ``tcp_options``.

The package does no I/O and reads no clock: time and randomness are arguments, and effects are returned as
events. Messages may be lost, repeated or reordered, so every merge must be commutative, associative and
idempotent.
"""
