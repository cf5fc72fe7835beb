"""Reads and changes network interfaces (links, as in ``ip link``), addresses, routes, rules and conntrack
entries through netlink.

``encoding`` and ``netlink_socket`` implement the protocol. ``requests`` and ``rule_requests`` build the
messages from typed ``keywords``, and ``values`` has the types of the responses. A socket belongs to the
network namespace of the thread that created it. Requests block; ``notifications`` are read in the event loop.

- Interfaces: ``links``, ``link_events``, ``interfaces``, ``own_interfaces``, ``aliases``, ``link_reach``,
  ``qdiscs``.
- Addresses: ``host_addresses``, ``floating_addresses``, ``arp``.
- Routes and settings: ``route_conflicts``, ``reserved_subnets``, ``ipv6_forwarding``, ``sysctl``,
  ``conntrack``.
"""
