"""The bridge, and the veth pairs that connect containers to it.

In this package, a container's *port* is its host-side veth, and its *reference* the name or path of its
network namespace. The *resolver* is the host's address on every network, by default 169.254.53.53, which is
both DNS server and default gateway. The veth's alias describes the endpoint, so a new daemon finds all
endpoints in the kernel. Work inside a container's network namespace runs in a new thread.

- The host: ``bridge``, ``expose``, ``arp_settings``, ``reannounce``.
- Endpoints: ``bridge_endpoints`` is the entry point, with ``endpoint_registry``, ``endpoint_events`` and
  ``veth``.
- After a restart: ``alias``, ``existing_veths``, ``applied_settings``, ``weave_veths``.
- Namespaces: ``namespace``, ``netns_lookup``, ``sandbox_files``.
- Inside a container: ``interface_setup``, ``interface_requests``, ``reply_routing``, ``reply_exemptions``,
  ``default_routes``, ``ipv6_addresses``, ``mac_change``, ``multicast_route``, ``link_local_addresses``,
  ``etc_hosts``.
- Docker's interfaces: ``moved_interfaces``, ``interface_names``, ``borrowed_names``, ``docker_routes``.
- Docker's ``ports``: ``port_redirect``, ``port_redirect_observe``, ``port_redirect_plan``,
  ``port_redirect_rules``, ``port_replies``, ``hidden_address``, ``gwbridge_guard``.
- For features: ``port_filter`` (network policy), ``inbound_block`` and ``local_data`` (claims).
"""
