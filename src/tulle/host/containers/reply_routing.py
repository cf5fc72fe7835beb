"""The policy routing in a container that sends each reply through the interface of its request.

Otherwise a container with several interfaces would send all replies to its one default route. Each interface
has a routing table, ``_REPLY_TABLE`` plus its index, which rules select by the source address or port.

The rules, by priority. ``index`` is the interface.

- 6781: packets to hosts use the interface's table (``reach_host_through``).
- 6782: packets from published ports skip the next priority (``exempt_replies``).
- 6783: other packets follow the container's own default route (``follow_own_routes``).
- 6784: the main table without its default route, so that specific routes still apply (``reply_through``).
- 6785: the interface's table.
"""

import errno
import socket
import threading
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Any

from tulle.host.firewall.default_gateway import HOST_SOURCES, HOST_SOURCES_6
from tulle.host.netlink.interfaces import has_ipv6
from tulle.host.netlink.requests import (
    CREATE,
    DELRULE,
    EXCL,
    FAMILY,
    MAIN_TABLE,
    NEWROUTE,
    NEWRULE,
    PROTO_BOOT,
    REPLACE,
    TABLE_IN_ATTRIBUTE,
    UNICAST,
    Request,
    Rtnl,
    address_of,
    find_neighbour,
    list_addresses,
    list_links,
    list_routes,
    on_link_route,
    same_neighbour,
    set_link,
)
from tulle.networks.ipv6 import with_prefix
from tulle.networks.port_ranges import PortRange, PortRanges

_ON_LINK, _GOTO = 4, 2
_NO_IPV6 = frozenset({errno.EAFNOSUPPORT})
_MAX_RULE_PORT = 65534
"""The kernel refuses a routing rule for port 65535 (``fib_rule_port_range_valid`` in Linux 6.12), so that
port's replies follow the default route."""
_REPLY_TABLE = 6784
"""The first routing table in a container for replies, and the priority of the rules."""
OUTBOUND = 0x10000000
"""The mark of packets from a published port that are no replies, such as a torrent client's."""
_UPDATING = threading.Lock()
"""A container's links are configured concurrently."""


def reply_route(
    index: int, gateway: IPv4Address | IPv6Address, destination: IPv4Network | IPv6Network | None = None
) -> Request:
    """Add a route for packets from the addresses of this link; without ``destination``, the default route."""
    route = [("RTA_OIF", index), ("RTA_GATEWAY", str(gateway)), ("RTA_TABLE", _REPLY_TABLE + index)]
    family = FAMILY[gateway.version]
    fields = {"family": family, "table": TABLE_IN_ATTRIBUTE, "proto": PROTO_BOOT, "type": UNICAST}
    fields["flags"] = _ON_LINK  # the route to the gateway may use another interface
    if destination is not None:
        fields["dst_len"] = destination.prefixlen
        route.append(("RTA_DST", str(destination.network_address)))
    return Request(NEWROUTE, CREATE | REPLACE, fields, route)


def reply_through(
    index: int,
    gateway: IPv4Address | IPv6Address,
    sources: Iterable[IPv4Address | IPv6Address],
) -> list[Request]:
    """Send packets from these addresses through this gateway instead of any other default route.

    Over IPv6, the kernel picks such an address as the source even if there is no route, so these rules would
    give outbound connections a route. There they match only TCP with a chosen source port, which a new
    outbound connection lacks, and UDP from ports below the ephemeral range.
    """
    table, main = (
        ("FRA_TABLE", _REPLY_TABLE + index),
        [("FRA_TABLE", MAIN_TABLE), ("FRA_SUPPRESS_PREFIXLEN", 0)],
    )
    family = FAMILY[gateway.version]
    hosts = HOST_SOURCES if gateway.version == 4 else HOST_SOURCES_6
    requests = [reply_route(index, gateway), reply_route(index, gateway, hosts)]
    servers = ((socket.IPPROTO_TCP, "1:65534"), (socket.IPPROTO_UDP, "1:32767"))
    only: list[list[tuple[str, Any]]] = [[]]
    if gateway.version == 6:
        only = [[("FRA_IP_PROTO", protocol), ("FRA_SPORT_RANGE", ports)] for protocol, ports in servers]
    rules = [(_REPLY_TABLE, main), *((_REPLY_TABLE + 1, [*each, table]) for each in only)]
    for address in sources:
        for priority, attributes in rules:
            rule = [("FRA_SRC", str(address)), ("FRA_PRIORITY", priority), *attributes]
            fields = {"family": family, "src_len": address.max_prefixlen, "action": 1}
            requests.append(Request(NEWRULE, CREATE | EXCL, fields, rule, frozenset({errno.EEXIST})))
    return requests


def replies_of_ports(index: int, gateway: IPv6Address, ports: PortRanges) -> list[Request]:
    """Give packets from these ports a default route through this gateway, after ``reply_through``."""
    main = [("FRA_PRIORITY", _REPLY_TABLE + 2), ("FRA_TABLE", MAIN_TABLE), ("FRA_SUPPRESS_PREFIXLEN", 0)]
    own = [("FRA_PRIORITY", _REPLY_TABLE + 3), ("FRA_TABLE", _REPLY_TABLE + index)]
    rules: list[list[tuple[str, Any]]] = [main]
    for protocol, first, last in ports:
        if first <= _MAX_RULE_PORT:
            number = getattr(socket, f"IPPROTO_{protocol.upper()}")
            sources = f"{first}:{min(last, _MAX_RULE_PORT)}"
            rules.append([("FRA_IP_PROTO", number), ("FRA_SPORT_RANGE", sources), *own])
    fields, exists = {"family": socket.AF_INET6, "action": 1}, frozenset({errno.EEXIST})
    additions = (Request(NEWRULE, CREATE | EXCL, fields, rule, exists) for rule in rules)
    return [reply_route(index, gateway), *additions]


def reach_host_through(
    index: int, host: IPv4Address | IPv6Address, sources: Iterable[IPv4Address | IPv6Address]
) -> list[Request]:
    """Send packets from these addresses to ``host`` through this link, whichever link has the main route.

    All hosts connect to containers from that address, and a reply reaches another host only on the network
    of the request.
    """
    table = _REPLY_TABLE + index
    destination = IPv4Network(host) if host.version == 4 else IPv6Network(host)
    requests = [on_link_route(index, destination, table=table)]
    without_default_route = [("FRA_TABLE", table), ("FRA_SUPPRESS_PREFIXLEN", 0)]
    for address in sources:
        rule = [("FRA_SRC", str(address)), ("FRA_PRIORITY", _REPLY_TABLE - 3), *without_default_route]
        fields = {"family": FAMILY[host.version], "src_len": address.max_prefixlen, "action": 1}
        requests.append(Request(NEWRULE, CREATE | EXCL, fields, rule, frozenset({errno.EEXIST})))
    return requests


def own_group(index: int) -> Request:
    return set_link(index, [("IFLA_GROUP", _REPLY_TABLE + index)])


def follow_own_routes(inside: Rtnl, is_watched: bool = True) -> None:
    """Exempt packets from ``reply_through``, unless the engine's default route would take them to another
    link. Any other default route is the container's own, such as to a VPN. Raises OSError.

    A rule cannot ask for the link of a route, only skip the links of one group. So each tulle link has its
    ``own_group``, and the caller repeats this when the engine has moved the route. If it cannot know that
    (not ``is_watched``), the rules skip group 0 meanwhile, which has the links of other drivers and tunnels.
    """
    with _UPDATING:
        links = {link["index"]: link for link in inside.dump(list_links())}
        own = [index for index, link in links.items() if link.get_attr("IFLA_GROUP") == _REPLY_TABLE + index]
        for version in (4, 6) if has_ipv6() else (4,):
            routes = inside.dump(list_routes(MAIN_TABLE, family=FAMILY[version]))
            route = next((route for route in routes if not route["dst_len"]), None)
            default, gateway = map(route.get_attr, ("RTA_OIF", "RTA_GATEWAY")) if route else (0, None)
            if default in own and gateway:  # only the host has a permanent entry
                entry = inside.get(find_neighbour(default, ip_address(gateway)))
                is_engines = bool(entry and same_neighbour(entry))
            else:  # a tunnel has no end on the host
                is_engines = default in links and links[default].get_attr("IFLA_LINK_NETNSID") is not None
            for index in own:
                skipped = None if is_watched else 0
                if is_engines and default != index:
                    skipped = links[default].get_attr("IFLA_GROUP")
                for address in (address_of(found).ip for found in inside.dump(list_addresses(index))):
                    inside.send(_replace_rule(address if version == 4 else with_prefix(address), skipped))


def _replace_rule(source: IPv4Address | IPv6Address, skipped: int | None) -> list[Request]:
    """The kernel deletes the oldest matching rule. That is the new one only the first time."""
    rule = [("FRA_SRC", str(source)), ("FRA_PRIORITY", _REPLY_TABLE - 1), ("FRA_TABLE", MAIN_TABLE)]
    fields = {"family": FAMILY[source.version], "src_len": source.max_prefixlen, "action": 1}
    wanted = rule if skipped is None else [*rule, ("FRA_SUPPRESS_IFGROUP", skipped)]
    add = Request(NEWRULE, CREATE, fields, wanted, frozenset({errno.EEXIST}))
    return [add, Request(DELRULE, 0, fields, rule), replace(add, flags=CREATE | EXCL)]


def exempt_replies(version: int, ports: PortRange) -> Request:
    """Let packets from these published ports skip ``follow_own_routes``, so they return through the host."""
    sources = f"{min(ports.first, _MAX_RULE_PORT)}:{min(ports.last, _MAX_RULE_PORT)}"
    server = [
        ("FRA_IP_PROTO", getattr(socket, f"IPPROTO_{ports.protocol.upper()}")),
        ("FRA_SPORT_RANGE", sources),
    ]
    unmarked = [("FRA_FWMARK", 0), ("FRA_FWMASK", OUTBOUND)]
    rule = [*server, *unmarked, ("FRA_PRIORITY", _REPLY_TABLE - 2), ("FRA_GOTO", _REPLY_TABLE)]
    fields = {"family": FAMILY[version], "action": _GOTO}
    return Request(NEWRULE, CREATE | EXCL, fields, rule, _NO_IPV6 | {errno.EEXIST})


def replies_of_backend(port: int, count: int, protocol: str) -> list[Callable[[int], Request]]:
    """The rules in a backend of published ports. Each request is made with the index of the link."""
    ports = PortRange(protocol, port, port + count - 1)
    exemptions = [lambda _: exempt_replies(4, ports), lambda _: exempt_replies(6, ports)]
    return [*exemptions, *(replies_of_server(port, count) if protocol == "udp" else ())]


def replies_of_server(port: int, count: int = 1) -> list[Callable[[int], Request]]:
    """Like ``reply_through``, for a UDP server that lets the kernel choose the source of its replies.

    Each request is made with the index of the link.
    """
    return [
        partial(_server_rule, port, count, family=address_family, main=main)
        for address_family in FAMILY.values()
        for main in (True, False)
        if port <= _MAX_RULE_PORT
    ]


def delete_replies_of_server(port: int, count: int = 1) -> list[Callable[[int], Request]]:
    """Remove a link's ``replies_of_server`` rules, if it has any. The rules that all links share stay."""

    def delete(index: int, family: int) -> Request:
        rule = _server_rule(port, count, index, family, main=False)
        return replace(rule, kind=DELRULE, flags=0, tolerated=_NO_IPV6 | {errno.ENOENT})

    return [partial(delete, family=family) for family in FAMILY.values() if port <= _MAX_RULE_PORT]


def _server_rule(port: int, count: int, index: int, family: int, main: bool) -> Request:
    last = min(port + count - 1, _MAX_RULE_PORT)
    to = [("FRA_TABLE", MAIN_TABLE), ("FRA_SUPPRESS_PREFIXLEN", 0)]
    server = [("FRA_IP_PROTO", socket.IPPROTO_UDP), ("FRA_SPORT_RANGE", f"{port}:{last}")]
    content = [*server, ("FRA_PRIORITY", _REPLY_TABLE + (not main))]
    content += to if main else [("FRA_TABLE", _REPLY_TABLE + index)]
    fields = {"family": family, "action": 1}
    return Request(NEWRULE, CREATE | EXCL, fields, content, _NO_IPV6 | {errno.EEXIST})
