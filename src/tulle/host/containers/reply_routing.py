"""The policy routing in a container that sends each reply through the interface of its request.

Otherwise a container with several interfaces would send all replies to its one default route. Each interface
has a routing table, ``_REPLY_TABLE`` plus its index, which rules select by the source address or port
(``reply_through``).

There is one exception. If the container sets a default route itself, as a VPN client does, its packets must
follow that route (``follow_own_routes``). Only the replies of published ports still return through the host
(``exempt_replies``). The list of priorities below shows how these rules combine.

``index`` is always the interface's index in the container.
"""

import errno
import socket
import threading
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address

from tulle.host.firewall.default_gateway import HOST_SOURCES, HOST_SOURCES_6
from tulle.host.netlink.interfaces import has_ipv6
from tulle.host.netlink.keywords import RuleKeywords
from tulle.host.netlink.requests import (
    CREATE,
    DELRULE,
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
    extend_route,
    find_neighbour,
    find_route,
    list_links,
    list_routes,
    on_link_route,
    set_link,
)
from tulle.host.netlink.rule_requests import GO_TO, TO_TABLE, rule_request
from tulle.host.netlink.values import Link
from tulle.networks.ipv6 import in_version
from tulle.networks.port_ranges import PortRange, PortRanges

_REPLY_TABLE = 6784
"""Plus an interface's index, this is the number of its routing table, and also of its link group."""

# The priorities of the rules, in the order in which the kernel tries them.
_TO_HOSTS = 6781  # packets to hosts use the interface's table (``reach_host_through``)
_EXEMPT_PORTS = 6782  # packets from published ports skip the next priority (``exempt_replies``)
_OWN_DEFAULT_ROUTE = 6783  # a default route that the container has set applies (``follow_own_routes``)
_SPECIFIC_ROUTES = 6784  # the main table applies, except for its default route (``reply_through``)
_INTERFACE_TABLE = 6785  # all other replies use the interface's table
_GWBRIDGE_SPECIFIC_ROUTES, _GWBRIDGE_TABLE = 6786, 6787  # the same two steps for ``replies_of_ports``
_MAIN_RULE = 32766  # the kernel's rule for the main table

_ENGINE_GROUP = _REPLY_TABLE
"""The link group into which ``follow_own_routes`` moves another driver's link that has the default route."""
_LOCAL = 2  # RTN_LOCAL: the type of a route to an own address
_ON_LINK = 4  # RTNH_F_ONLINK
_EXISTS = frozenset({errno.EEXIST})  # an error to tolerate: the rule is already there
_NO_IPV6 = frozenset({errno.EAFNOSUPPORT})  # an error to tolerate: the kernel has no IPv6
_LAST_SERVER_PORT = 32767  # the kernel's ephemeral ports begin above it
# ``RuleKeywords`` is a dict of the attributes of an `ip rule`, so ``|`` combines parts of a rule.
_IGNORE_DEFAULT_ROUTE = RuleKeywords(suppress_prefix=0)
_MAIN_WITHOUT_DEFAULT_ROUTE = RuleKeywords(table=MAIN_TABLE) | _IGNORE_DEFAULT_ROUTE
_MAX_RULE_PORT = 65534
"""The kernel refuses a routing rule for port 65535 (``fib_rule_port_range_valid`` in Linux 6.12), so that
port's replies follow the default route."""
OUTBOUND = 0x10000000
"""The mark of packets from a published port that are not replies, such as a torrent client's."""
_UPDATING = threading.Lock()
"""Serializes ``follow_own_routes``, because several threads can configure the links of one container."""


def reply_route(
    index: int, gateway: IPv4Address | IPv6Address, destination: IPv4Network | IPv6Network | None = None
) -> Request:
    """Add a route for packets from the addresses of this link; without ``destination``, the default route."""
    family = FAMILY[gateway.version]
    fields = {"family": family, "table": TABLE_IN_ATTRIBUTE, "proto": PROTO_BOOT, "type": UNICAST}
    fields["flags"] = _ON_LINK  # the route to the gateway may use another interface
    if destination is not None:
        fields["dst_len"] = destination.prefixlen
    return extend_route(
        Request(NEWROUTE, CREATE | REPLACE, fields, ()),
        link=index,
        gateway=str(gateway),
        table=_REPLY_TABLE + index,
        destination=None if destination is None else str(destination.network_address),
    )


def reply_through(
    index: int,
    gateway: IPv4Address | IPv6Address,
    sources: Iterable[IPv4Address | IPv6Address],
) -> list[Request]:
    """Send packets from these addresses through this gateway instead of any other default route.

    For IPv6, the kernel picks such an address as the source of a new connection even if there is no route. A
    rule for all packets from the address would thus give outbound connections a route too. So the IPv6 rules
    match only what looks like a reply:

    - TCP from any port but 0. The kernel routes a new outbound connection before it chooses a source port.
    - UDP from ports below the ephemeral range.
    """
    table = RuleKeywords(table=_REPLY_TABLE + index)
    if gateway.version == 4:
        hosts: IPv4Network | IPv6Network = HOST_SOURCES  # the addresses from which hosts connect
        lookups = [table]
    else:
        hosts = HOST_SOURCES_6
        tcp_replies = _from_ports("tcp", 1, _MAX_RULE_PORT)
        udp_replies = _from_ports("udp", 1, _LAST_SERVER_PORT)
        lookups = [tcp_replies | table, udp_replies | table]
    # ``hosts`` needs a route of its own, because the rule ``_TO_HOSTS`` ignores the table's default route.
    requests = [reply_route(index, gateway), reply_route(index, gateway, hosts)]
    for source in sources:
        requests.append(_source_rule(source, _SPECIFIC_ROUTES, _MAIN_WITHOUT_DEFAULT_ROUTE))
        requests += [_source_rule(source, _INTERFACE_TABLE, lookup) for lookup in lookups]
    return requests


def replies_of_ports(index: int, gateway: IPv6Address, ports: PortRanges) -> list[Request]:
    """Give IPv6 packets from these ports a default route through docker_gwbridge's gateway.

    The rules of ``reply_through`` take precedence.
    """
    to_table = RuleKeywords(priority=_GWBRIDGE_TABLE, table=_REPLY_TABLE + index)
    rules = [RuleKeywords(priority=_GWBRIDGE_SPECIFIC_ROUTES) | _MAIN_WITHOUT_DEFAULT_ROUTE]
    rules += [_from_ports(*each) | to_table for each in ports if each.first <= _MAX_RULE_PORT]
    additions = (rule_request(NEWRULE, socket.AF_INET6, TO_TABLE, _EXISTS, **rule) for rule in rules)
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
    lookup = RuleKeywords(table=table) | _IGNORE_DEFAULT_ROUTE
    rules = (_source_rule(source, _TO_HOSTS, lookup) for source in sources)
    return [on_link_route(index, destination, table=table), *rules]


def own_group(index: int) -> Request:
    """Put a link into a link group of its own, for ``follow_own_routes``."""
    return set_link(index, group=_REPLY_TABLE + index)


def follow_own_routes(host: Rtnl, inside: Rtnl) -> None:
    """Let replies follow a default route that the container has set, such as to a VPN. Raises OSError.

    ``host`` and ``inside`` are netlink sockets on the host and in the container.

    Each tulle address gets a rule that tries the whole main table before ``reply_through`` applies
    (``_replace_rule``). The details depend on the default route:

    - The engine, and not the container, has set it, on another link than the address's. The rule must ignore
      that route, so that ``reply_through`` still applies.
    - In all other cases, there is no route to ignore. A second rule (``_only_main_table``) then skips
      ``reply_through`` entirely, so that nothing leaves through the host when a VPN's default route
      disappears.

    A rule cannot ignore the routes of a link, but only of a link group. So each tulle link has its
    ``own_group``. Another driver's link is moved out of group 0, which also has the container's tunnels.

    ``DefaultRoutes`` repeats this whenever the default route changes.
    """
    with _UPDATING:
        links = {link.index: link for link in inside.dump(list_links())}
        groups = {index: link.group for index, link in links.items()}
        tulle_links = [index for index, group in groups.items() if group == _REPLY_TABLE + index]
        for version in (4, 6) if has_ipv6() else (4,):
            routes = inside.dump(list_routes(MAIN_TABLE, family=FAMILY[version]))
            route = next((route for route in routes if route.is_default), None)
            default_link, gateway = (route.link, route.gateway) if route else (0, "")  # no link has index 0
            if default_link in tulle_links and gateway:
                # The engine's gateway is the host, which alone has a permanent neighbour entry.
                entry = inside.get(find_neighbour(default_link, ip_address(gateway)))
                is_from_engine = bool(entry and entry.is_permanent)
            else:
                is_from_engine = _is_other_drivers_route(host, links.get(default_link), gateway)
                if is_from_engine and groups[default_link] == 0:
                    groups[default_link] = _ENGINE_GROUP
                    inside.send([set_link(default_link, group=_ENGINE_GROUP)])
            for index in tulle_links:
                must_ignore_route = is_from_engine and default_link != index  # the first case above
                ignored_group = groups[default_link] if must_ignore_route else None
                for address in (found.ip for found in inside.ipv4_addresses(index)):
                    source = in_version(address, version)  # each IPv4 address has a derived IPv6 address
                    only_main = _only_main_table(source, is_wanted=not must_ignore_route)
                    inside.send([*_replace_rule(source, ignored_group), only_main])


def _is_other_drivers_route(host: Rtnl, link: Link | None, gateway: str) -> bool:
    """Whether a default route belongs to a bridge or macvlan network, not to a tunnel or VPN container."""
    if link is None or link.peer_namespace is None:  # a tunnel has no other end on the host
        return False
    if link.kind != "veth" or not gateway or ip_address(gateway).is_link_local:
        return True
    # On a bridge network, the engine's gateway is an address of the host. Any other gateway is a container.
    on_host = host.get(find_route(ip_address(gateway)))
    return on_host is not None and on_host.type == _LOCAL


def _only_main_table(source: IPv4Address | IPv6Address, is_wanted: bool) -> Request:
    """Add or remove the rule with which packets from this address skip ``reply_through``."""
    rule = _source_rule(source, _OWN_DEFAULT_ROUTE, RuleKeywords(goto=_MAIN_RULE), GO_TO)
    return rule if is_wanted else replace(rule, kind=DELRULE, flags=0, tolerated=frozenset({errno.ENOENT}))


def _replace_rule(source: IPv4Address | IPv6Address, ignored_group: int | None) -> list[Request]:
    """Replace the rule that tries the main table for this source, so that there is always such a rule.

    The rule ignores routes over the links in ``ignored_group``. The kernel has no request that replaces a
    rule, so this takes three.
    """
    # As a pattern for a deletion, a rule without a group matches the rules with any group.
    any_group = _source_rule(source, _OWN_DEFAULT_ROUTE, RuleKeywords(table=MAIN_TABLE))
    new = _source_rule(
        source, _OWN_DEFAULT_ROUTE, RuleKeywords(table=MAIN_TABLE, suppress_group=ignored_group)
    )
    add_even_if_present = replace(new, flags=CREATE)
    delete_oldest = Request(DELRULE, 0, any_group.fields, any_group.attributes)
    add_if_missing = new  # if there was no previous rule, ``delete_oldest`` has deleted the new one
    return [add_even_if_present, delete_oldest, add_if_missing]


def exempt_replies(version: int, ports: PortRange) -> Request:
    """Let packets from these published ports skip ``follow_own_routes``, so they return through the host."""
    not_outbound = RuleKeywords(mark=0, mask=OUTBOUND)
    rule = _from_ports(*ports) | not_outbound | RuleKeywords(priority=_EXEMPT_PORTS, goto=_SPECIFIC_ROUTES)
    return rule_request(NEWRULE, FAMILY[version], GO_TO, _NO_IPV6 | _EXISTS, **rule)


def replies_of_backend(port: int, count: int, protocol: str) -> list[Callable[[int], Request]]:
    """The routing rules for a container that is a backend of ``count`` published ports, from ``port`` on.

    Returns functions that build a request from the link's index.
    """
    ports = PortRange(protocol, port, port + count - 1)
    exemptions = [lambda _: exempt_replies(4, ports), lambda _: exempt_replies(6, ports)]
    return [*exemptions, *(replies_of_server(port, count) if protocol == "udp" else ())]


def replies_of_server(port: int, count: int = 1) -> list[Callable[[int], Request]]:
    """Like ``reply_through``, for a UDP server that lets the kernel choose the source of its replies.

    Returns functions that build a request from the link's index: for each IP version, a rule for the main
    table and a rule for the link's table.
    """
    return [
        partial(_server_rule, port, count, family=address_family, for_main_table=for_main_table)
        for address_family in FAMILY.values()
        for for_main_table in (True, False)
        if port <= _MAX_RULE_PORT
    ]


def delete_replies_of_server(port: int, count: int = 1) -> list[Callable[[int], Request]]:
    """Remove a link's ``replies_of_server`` rules, if it has any. The rules that all links share stay."""

    def delete(index: int, family: int) -> Request:
        rule = _server_rule(port, count, index, family, for_main_table=False)
        return replace(rule, kind=DELRULE, flags=0, tolerated=_NO_IPV6 | {errno.ENOENT})

    return [partial(delete, family=family) for family in FAMILY.values() if port <= _MAX_RULE_PORT]


def _server_rule(port: int, count: int, index: int, family: int, for_main_table: bool) -> Request:
    """A rule for UDP from these ports: for the main table, which all links share, or for this link's."""
    rule = _from_ports("udp", port, port + count - 1)
    if for_main_table:
        rule |= RuleKeywords(priority=_SPECIFIC_ROUTES) | _MAIN_WITHOUT_DEFAULT_ROUTE
    else:
        rule |= RuleKeywords(priority=_INTERFACE_TABLE, table=_REPLY_TABLE + index)
    return rule_request(NEWRULE, family, TO_TABLE, _NO_IPV6 | _EXISTS, **rule)


def _source_rule(
    source: IPv4Address | IPv6Address, priority: int, keywords: RuleKeywords, action: int = TO_TABLE
) -> Request:
    rule = RuleKeywords(source=str(source), priority=priority) | keywords
    family = FAMILY[source.version]
    return rule_request(NEWRULE, family, action, _EXISTS, source_length=source.max_prefixlen, **rule)


def _from_ports(protocol: str, first: int, last: int) -> RuleKeywords:
    ports = f"{min(first, _MAX_RULE_PORT)}:{min(last, _MAX_RULE_PORT)}"
    return RuleKeywords(ip_protocol=getattr(socket, f"IPPROTO_{protocol.upper()}"), source_ports=ports)
