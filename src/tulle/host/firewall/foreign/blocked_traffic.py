"""Finds the explicit rules of other firewalls that drop traffic which tulle needs, for ``diagnosis``.

Such a rule is an *obstacle*. It is found by evaluating sample packets, such as another host's SYN to the mesh
port. A rule is reported only if it certainly drops the packet: a rule that restricts a port to some sources
is no problem by itself. A default deny (``default_deny``) is no obstacle either, because tulle puts accept
rules before it.

A sample ``Packet`` has only some fields. A missing field may have any value, and numbers are given as ranges
(``single`` makes a range of one number).

Functions block, and raise OSError.
"""

from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple

from tulle.host.firewall.foreign import default_deny
from tulle.host.firewall.foreign.foreign_rules import (
    ANY_UPLINK,
    FAMILIES_OF,
    Field,
    ForeignTable,
    Packet,
    Place,
    Value,
    Verdict,
    addresses,
    single,
)
from tulle.host.firewall.ruleset import REDIRECTED_DNS, FirewallConfig
from tulle.host.netlink import interfaces
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl
from tulle.problems import Code, Problem, limited

INTERNET_ADDRESS = IPv4Address("192.0.2.1")  # any outside address, to find the default route
_MAX_SHOWN = 3
_MAX_HOSTS = 32  # the number of other hosts that are checked


class Flow(NamedTuple):
    """A sample packet at a netfilter hook.

    ``is_internal``: the packet uses only tulle's own interfaces. If a chain has a default deny, tulle accepts
    such packets before all of its rules, except a jump to DOCKER-USER. So only the rules up to that jump can
    still drop them.
    """

    hook: str
    packet: Packet
    is_internal: bool = False


class Obstacle(NamedTuple):
    """A rule that drops tulle's traffic, and the base chain that reaches it, both as names for messages."""

    chain: str
    rule: str


class Obstacles:
    """Evaluates sample packets against the other firewalls' tables."""

    def __init__(self, tables: Sequence[ForeignTable]) -> None:
        # Each base chain that can reach a drop rule, with its table and the places of its default denies.
        self._chains = [
            (table, base, frozenset(deny.place for deny in default_deny.find(table, base)))
            for table in tables
            for base in table.base_chains
            if any(rule.verdict is Verdict.DROP for _, rule in table.reachable(base.name))
        ]

    @property
    def has_drop_rules(self) -> bool:
        return bool(self._chains)

    def of(self, flow: Flow, family: str = "") -> Iterator[Obstacle]:
        """What drops a flow. ``family``: check these tables, instead of those for the packet's IP version."""
        families = (family,) if family else FAMILIES_OF[flow.packet[Field.FAMILY]]
        for table, base, denies in self._chains:
            if base.hook != flow.hook or table.family not in families:
                continue
            # The rules that tulle's accept rule precedes: the default denies, or for an internal flow all
            # rules from the earliest position that tulle's rules can have.
            overridden = denies
            if flow.is_internal and denies:
                later = range(default_deny.first_position(table, base.name), len(table.rules(base.name)))
                overridden = frozenset(Place(base.name, position) for position in later)
            if (place := table.dropping_rule(base.name, flow.packet, overridden)) is not None:
                yield Obstacle(table.chain_name(base.name), table.rule_name(place))

    def between_containers(self, config: FirewallConfig, has_ipv6: bool) -> list[Obstacle]:
        """The rules that drop all packets on the bridge. ``has_ipv6``: some container has such an address."""
        # tulle's main table exempts bridged unicast packets from conntrack.
        bridged = {Field.INCOMING: config.bridge, Field.OUTGOING: config.bridge, Field.STATE: "untracked"}
        ipv4 = {**bridged, Field.FAMILY: "ipv4", **_in_range(config, Field.SOURCE, Field.DESTINATION)}
        packets: list[Packet] = [ipv4]
        if has_ipv6:
            packets.append({**bridged, Field.FAMILY: "ipv6"})
        flows = (Flow("forward", packet, is_internal=True) for packet in packets)
        return sorted({found for flow in flows for found in self.of(flow)})

    def for_bypass(self, bridge: str) -> list[Problem]:
        """The problems with rules of the family ``bridge`` that drop invalid TCP segments.

        The bypass hides most segments between local containers from conntrack. The remaining segments then
        seem to be outside of the TCP window, and conntrack marks them invalid.
        """
        tcp: Packet = {Field.INCOMING_BRIDGE: bridge, Field.OUTGOING_BRIDGE: bridge, Field.PROTOCOL: "tcp"}

        def rules_dropping(state: str) -> set[str]:
            flow = Flow("forward", {**tcp, Field.STATE: state})
            return {found.rule for found in self.of(flow, family="bridge")}

        # A rule that drops established segments too would do so without the bypass.
        only_invalid = rules_dropping("invalid") - rules_dropping("established")
        remedy = f"exempt the bridge {bridge} from it, or run `tulle set --no-bypass`"
        facts = "can stall TCP between the containers of this host"
        return [
            Problem(Code.FIREWALL_RULE_BLOCKS, f"{rule} {facts}", remedy) for rule in sorted(only_invalid)
        ]

    def between_hosts(self, port: int, peers: Sequence[str]) -> Iterator[tuple[str, Obstacle]]:
        """The rules that block the mesh port for these addresses, each with a description of that traffic."""
        hosts = [ip_address(address.partition("%")[0]) for address in peers[:_MAX_HOSTS]]  # without zones
        for traffic, flow in _host_flows(port, hosts):
            yield from ((traffic, found) for found in self.of(flow))

    def to_local_server(self, address: IPv4Address | IPv6Address, port: int) -> str:
        """The rule that drops this host's UDP packets to its own address; "" if there is none."""
        own = single(int(address))
        packet = {**new_connection("udp", port, address.version), Field.SOURCE: own, Field.DESTINATION: own}
        flows = (
            Flow("output", {**packet, Field.OUTGOING: "lo"}),
            Flow("prerouting", {**packet, Field.INCOMING: "lo"}),
            Flow("input", {**packet, Field.INCOMING: "lo"}),
        )
        return next((found.rule for flow in flows for found in self.of(flow)), "")

    def problems(self, config: FirewallConfig, peers: Sequence[str], routes: bool) -> list[Problem]:
        """A problem for each rule that blocks the mesh port, containers' DNS queries, or their egress.

        ``peers``: the addresses of other hosts. ``routes``: containers have egress through this host.
        """
        if not self._chains:
            return []
        blocked: dict[str, str] = {}  # for each rule, the first traffic that it was found to block
        for traffic, found in self.between_hosts(config.port, peers):
            blocked.setdefault(found.rule, traffic)
        for traffic, flow in _container_flows(config, has_egress=routes):
            for found in self.of(flow):
                blocked.setdefault(found.rule, traffic)
        remedy = "delete it, or accept that traffic before it"
        problems = (
            Problem(Code.FIREWALL_RULE_BLOCKS, f"{rule} blocks {traffic}", remedy)
            for rule, traffic in blocked.items()
        )
        return limited(problems, _MAX_SHOWN, "firewall rules block tulle's traffic", "correct these first")


def _host_flows(port: int, hosts: Iterable[IPv4Address | IPv6Address]) -> Iterator[tuple[str, Flow]]:
    """Sample packets from and to the mesh port, each with a description for messages."""
    for host in (None, *hosts):  # None: any host
        link, own = route_to(host) if host else (ANY_UPLINK, None)  # ``own``: our address toward that host
        for protocol in default_deny.PROTOCOLS:
            packet = new_connection(protocol, port, host.version if host else 4)
            inbound, outbound = {**packet, Field.INCOMING: link}, {**packet, Field.OUTGOING: link}
            if host:
                inbound[Field.SOURCE] = outbound[Field.DESTINATION] = single(int(host))
            if own:
                inbound[Field.DESTINATION] = outbound[Field.SOURCE] = single(int(ip_address(own)))
            who = f"the host at {host}" if host else "all other hosts"
            yield f"port {port}/{protocol} from {who}", Flow("input", inbound)
            yield f"port {port}/{protocol} to {who}", Flow("output", outbound)


def _container_flows(config: FirewallConfig, has_egress: bool) -> Iterator[tuple[str, Flow]]:
    """Sample packets of containers' DNS and egress, each with a description for messages."""
    sent = {Field.FAMILY: "ipv4", Field.INCOMING: config.bridge, **_in_range(config, Field.SOURCE)}
    if config.resolver is not None and not config.has_pods:
        for port in (53, REDIRECTED_DNS):  # the DNS server's ports for direct and for redirected queries
            query = {**sent, **new_connection("udp", port), Field.DESTINATION: single(int(config.resolver))}
            yield (
                f"containers' DNS queries to {config.resolver}:{port}",
                Flow("input", query, is_internal=True),
            )
    if has_egress:
        uplink, _ = route_to(INTERNET_ADDRESS)
        request = {**sent, Field.OUTGOING: uplink, Field.STATE: "new"}
        yield f"all connections from {config.bridge} to external networks", Flow("forward", request)
        links = {Field.FAMILY: "ipv4", Field.INCOMING: uplink, Field.OUTGOING: config.bridge}
        reply = {**links, Field.STATE: "established", **_in_range(config, Field.DESTINATION)}
        yield f"all replies from external networks to {config.bridge}", Flow("forward", reply)


def new_connection(protocol: str, port: int, version: int = 4) -> dict[Field, Value]:
    first = {Field.FAMILY: f"ipv{version}", Field.STATE: "new", Field.TCP_FLAGS: "syn"}
    return {**first, Field.PROTOCOL: protocol, Field.PORT: single(port)}


def _in_range(config: FirewallConfig, *fields: Field) -> dict[Field, Value]:
    """Packet fields that have any address of the containers' range; empty if the range is unknown."""
    inside = config.gateway.inside if config.gateway is not None else None
    return dict.fromkeys(fields, addresses(inside)) if inside is not None else {}


def route_to(address: IPv4Address | IPv6Address) -> tuple[str, str | None]:
    """The interface and the source of the route to an address. This sends no packet."""
    with Rtnl() as rtnl:
        route = rtnl.get(netlink.find_route(address))
    if route is None:
        return ANY_UPLINK, None
    return interfaces.name_of(route.link) or ANY_UPLINK, route.source or None
