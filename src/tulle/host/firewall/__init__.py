"""tulle's own nftables rules on the host. They keep working without the daemon.

The host has no plain routes to containers, because isolated networks may overlap with its other routes.
Instead, the rules give packets one of the ``marks``, and `ip rule` entries route the marked packets.

Start with ``table``, whose ``Firewall`` is the daemon's entry point. It writes the *main table*, ``inet
tulle``: ``main_table`` holds the table's inputs, ``host_layout`` reads some of these from the host, and
``ruleset`` builds the rules. The other modules are:

- Further rules of the main table: ``default_gateway``, ``after_dnat``, ``other_clients``, ``missing_routes``,
  ``lost_marks``, ``mss_clamping``, ``wireguard_rules`` and ``pods``.
- Rules in the main table plus a separate NAT table: ``host_access`` with ``host_access_rules``, and
  ``resolver_port``.
- A separate table each: ``published_ports`` (with ``retry`` and ``restricted_ports``), ``source_routing``,
  ``forwarding``, ``gwbridge_isolation``, ``overlaps`` and ``vpn``.
- Shared: ``tables`` declares all tables. ``bridge_kinds`` classifies the host's bridges, and
  ``other_bridges`` keeps them reachable for containers.

The subpackage ``foreign`` adapts to the host's other firewalls, and ``kubernetes`` enforces network policies
on a Kubernetes node.

Most modules build lists of ``nft.Rule``, which is the tuple (chain, comment, expressions).
"""
