"""One complete peer as a state machine without I/O. The daemon and the simulator run the same code.

Start with ``node.Node``. It connects the components (``parts``) that ``wiring`` creates, and returns the
events of ``node_events`` to its caller. The other modules are:

- Replicated state: ``shared_state`` (IPAM, DNS names, networks, settings), ``records``.
- Tunnels: ``datapath``, ``transports``, ``transport_choice``, ``reach``, ``keys``, ``wireguard_keys``.
- Hosts without a link: ``nat_traversal``, ``direct_paths``, ``wireguard_direct_paths``, ``kernel_relays``.
- Forwarding tables: ``routing``, ``outage_tracker``, ``failure_watch``, ``mesh_view``, ``multicast``.
- Failure detection: ``monitoring``, ``suspicions``, ``stale_routes``, ``outage_channel``, ``host_states``,
  ``missed_time``.
- The cluster's hosts: ``hosts``, ``named_hosts``, ``departures``, ``expulsion``, ``leases``.
- Small gossip channels: ``rpc_channel``, ``versions``, ``peer_values``, ``announced_addresses``,
  ``closed_ports``, ``starting_pods``.

The node touches neither kernel nor disk: ``Node.collect`` returns events, which the caller carries out. An
address, DNS name or setting is on disk before any message or response reveals it (``write_ahead``), so a
crash cannot make this host give out an address twice.
"""
