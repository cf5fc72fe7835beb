"""tulle's own nftables rules. They keep working without the daemon.

- The entry point is ``table``. It fits the ``main_table`` to the ``host_layout``, and to other firewalls.
- The main table's ``ruleset`` has the rules of ``default_gateway``, ``after_dnat``, ``other_clients``,
  ``missing_routes``, ``lost_marks``, ``mss_clamping``, ``wireguard_rules`` and ``pods``.
- Rules there, and a table for NAT: ``host_access`` with ``host_access_rules``, and ``resolver_port``.
- A table each: ``published_ports`` with ``retry`` and ``source_routing``; ``forwarding``,
  ``gwbridge_isolation``, ``overlaps`` and ``vpn``.
- For all of them: their declarations in ``tables``, the packet ``marks``, and the host's ``other_bridges``
  with their ``bridge_kinds``.

``foreign`` adapts to the host's other firewalls, and ``kubernetes`` enforces network policies on a node. Of
the modules here, only ``table`` imports them.
"""
