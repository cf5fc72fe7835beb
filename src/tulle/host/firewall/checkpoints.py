"""Counts the first packets of connections before and after the chains of other firewalls.

Each ``Passage`` is a stretch of the host's IP stack in which tulle itself drops none of the counted packets.
``outcome`` compares its two counters, and `nft list counters table inet tulle` shows them. The rules are in
base chains that exist anyway, and established connections fail their first conditions.

Each new connection passes up to eight checkpoints, so the order matters for speed: the rules for published
ports come first, and the status of a connection is compared before the names of interfaces.
"""

from collections.abc import Iterator, Sequence
from enum import StrEnum, auto
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import NamedTuple

from tulle.host.firewall import marks
from tulle.host.firewall.default_gateway import (
    HOST_SOURCES,
    HOST_SOURCES_6,
    ROUTED,
    ROUTED_6,
    UNROUTED,
    UNROUTED_6,
    Gateway,
)
from tulle.host.firewall.expressions import (
    HAS_SNAT,
    IS_FIRST,
    IS_LOCAL,
    NOT_TRANSLATED,
    RETURN,
    TRANSLATED,
    Expression,
    bits,
    connection,
    field,
    goto,
    jump,
    match,
    meta,
    prefix,
    route,
    span,
    tracked_destination,
)
from tulle.host.firewall.nft import Rule
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.networks.ipv6 import PREFIX


class Traffic(StrEnum):
    EGRESS = auto()
    PUBLISHED = auto()
    HOST = auto()


class Passage(NamedTuple):
    """The packets of the counter ``entered`` pass ``hooks``, and then the counter ``left``.

    ``needs_mark``: they leave only with tulle's mark.
    """

    traffic: Traffic
    packets: str
    hooks: tuple[str, ...]
    entered: str
    left: str
    needs_mark: bool = False
    version: int = 4

    def over(self, version: int) -> "Passage":
        """This IPv4 passage for any IP version."""
        return self._replace(
            entered=_name(self.entered, version), left=_name(self.left, version), version=version
        )


def _name(counter: str, version: int) -> str:
    return f"{counter}6" if version == 6 else counter


_EGRESS = Traffic.EGRESS, "new connections from containers to external networks"
_EGRESS_REPLY = Traffic.EGRESS, "replies from external networks to containers"
_CLIENT = Traffic.PUBLISHED, "new connections to published ports"
_BACKEND = Traffic.PUBLISHED, "replies of published ports"
_HOST = Traffic.HOST, "this host's connections to container addresses"
_HOST_REPLY = Traffic.HOST, "containers' replies to this host"
_PREROUTING, _FORWARD = ("prerouting",), ("forward", "postrouting")

REQUESTS_ARRIVE = Passage(*_EGRESS, _PREROUTING, "request_arrived", "request_prerouted")
REPLIES_ARRIVE = (
    Passage(*_BACKEND, _PREROUTING, "backend_arrived", "backend_prerouted"),
    Passage(*_HOST_REPLY, _PREROUTING, "host_reply_arrived", "host_reply_prerouted"),
)
_OVER_IPV4 = (
    REQUESTS_ARRIVE,
    Passage(*_EGRESS, (), "egress_prerouted", "egress_routed"),
    Passage(*_EGRESS, ("forward",), "egress_routed", "egress_mangled"),
    Passage(*_EGRESS, ("prerouting", "forward"), "egress_mangled", "egress_marked", needs_mark=True),
    Passage(*_EGRESS, _FORWARD, "egress_accepted", "egress_left"),
    Passage(*_EGRESS, _FORWARD, "egress_needs_nat", "egress_has_nat", needs_mark=True),
    Passage(*_EGRESS_REPLY, _PREROUTING, "egress_reply_arrived", "egress_reply_prerouted"),
    Passage(*_EGRESS_REPLY, (), "egress_reply_prerouted", "egress_reply_routed"),
    Passage(*_EGRESS_REPLY, _PREROUTING, "egress_reply_mangled", "egress_reply_marked", needs_mark=True),
    Passage(*_EGRESS_REPLY, _FORWARD, "egress_reply_routed", "egress_reply_left"),
    Passage(*_CLIENT, _PREROUTING, "client_arrived", "client_prerouted"),
    Passage(*_CLIENT, _FORWARD, "client_routed", "client_left"),
    *REPLIES_ARRIVE,
    Passage(*_BACKEND, _FORWARD, "backend_routed", "backend_left"),
    Passage(*_HOST, ("output", "postrouting"), "host_sent", "host_left"),
    Passage(*_HOST, ("output", "postrouting"), "host_chosen", "host_marked", needs_mark=True),
    Passage(*_HOST_REPLY, ("input",), "host_reply_prerouted", "host_reply_delivered"),
)
PASSAGES = tuple(passage.over(version) for version in (4, 6) for passage in _OVER_IPV4)

_SYN, _ACK = 0x02, 0x10
_SEEN_REPLY, _ASSURED, _CONFIRMED = 1 << 1, 1 << 2, 1 << 3
_FLAGS = field("tcp", "flags")
_IS_SYN, _IS_SYN_ACK = (match(bits(_FLAGS, _SYN | _ACK), flags) for flags in (_SYN, _SYN | _ACK))
_IS_OPENING = match(bits(connection("status"), _ASSURED), 0)
"""Match until the handshake is complete."""
_IS_FIRST_OR_ANSWERED = match(bits(connection("status"), _CONFIRMED | _SEEN_REPLY), _CONFIRMED, "!=")
"""A UDP stream without replies is never assured."""
_IS_UDP = match(meta("l4proto"), "udp")
_LIKELY_FIRST = {
    "handshakes": match(bits(_FLAGS, _SYN), _SYN),
    "DNS queries": match(field("udp", "dport"), 53),
    "pings": match(meta("l4proto"), "icmp"),
}
"""The raw table comes before conntrack, so headers must tell. Counting all UDP would slow it."""
_ORIGINAL_SOURCE = {"ct": {"key": "ip saddr", "dir": "original"}}


class _Family(NamedTuple):
    """The addresses of one IP version. ``routed`` and ``unrouted`` are the names of sets."""

    protocol: str
    routed: str
    unrouted: str
    gateway: IPv4Address | IPv6Address
    host_sources: IPv4Network | IPv6Network
    containers: IPv4Network | IPv6Network | None
    exposed: Sequence[IPv4Network] = ()


class Checkpoints:
    """Rules for the main table. ``forwards``: the host is a gateway, or publishes ports.

    A base chain calls ``count_X``, which counts IPv4 and passes IPv6 on to ``count_X6``.
    """

    def __init__(self, gateway: Gateway, exposed: Sequence[IPv4Network], forwards: bool) -> None:
        self._forwards = forwards
        self._from_bridge = match(meta("iifname"), gateway.bridge)
        self._to_gateway = match(field("ether", "daddr"), gateway.mac)
        ipv4 = _Family("ip", ROUTED, UNROUTED, gateway.address, HOST_SOURCES, gateway.inside, exposed)
        ipv6 = _Family("ip6", ROUTED_6, UNROUTED_6, RESOLVER_6, HOST_SOURCES_6, PREFIX)
        self._counters = [_Counters(gateway, family) for family in (ipv6, ipv4)]  # the goto comes first

    def first(self) -> Iterator[Rule]:
        """The rules before the early exits, which rely on marks."""
        forwarding = ("translated", "before_routing", "after_routing") if self._forwards else ()
        for chain in ("leaving", "delivered", *forwarding):
            # "untracked" counts the host's repeated SYNs, so "leaving" must too.
            opening = [_IS_OPENING] if chain == "leaving" else [_IS_OPENING, _IS_FIRST_OR_ANSWERED]
            yield chain, "count first packets", [*opening, jump(f"count_{chain}")]
        yield "untracked", "count first packets", [_IS_SYN, jump("count_untracked")]
        yield "count_leaving", "", [match(meta("iif"), 0), _IS_SYN, jump("count_host")]
        if self._forwards:
            # A DNS query may have another port by now.
            redirected = _IS_UDP, IS_FIRST, TRANSLATED, self._from_bridge
            yield "count_before_routing", "", [*redirected, jump("count_prerouted")]
        for counters in self._counters:
            yield from counters.rules(self._forwards)

    def before_own_drops(self) -> Iterator[Rule]:
        yield from self._likely_first("spoofed", "count_arrived")
        if self._forwards:
            yield "forward", "count first packets", [IS_FIRST, self._from_bridge, jump("count_forward")]

    def after_own_drops(self) -> Iterator[Rule]:
        yield from self._likely_first("before_routing", "count_prerouted")
        if self._forwards:
            yield "forward", "count what is accepted", [IS_FIRST, self._from_bridge, jump("count_accepted")]

    def _likely_first(self, chain: str, target: str) -> Iterator[Rule]:
        for name, kind in _LIKELY_FIRST.items():
            yield chain, f"count {name}", [kind, self._from_bridge, self._to_gateway, jump(target)]


_Step = tuple[str, list[Expression]]
"""A checkpoint, and one of its rules."""


class _Counters:
    """The chains with the counters of one IP version."""

    def __init__(self, gateway: Gateway, family: _Family) -> None:
        self._gateway, self._family, self._version = gateway, family, family.gateway.version
        self._source, self._destination = (field(family.protocol, name) for name in ("saddr", "daddr"))
        self._routed = f"@{family.routed}"
        self._has_egress = match(self._source, self._routed), match(self._source, f"@{family.unrouted}", "!=")
        self._from_bridge, self._to_bridge = (
            match(meta(key), gateway.bridge) for key in ("iifname", "oifname")
        )
        self._external = match(meta("iifname"), gateway.bridge, "!=")
        self._outwards = self._from_bridge, match(meta("oifname"), gateway.bridge, "!=")

    def rules(self, forwards: bool) -> Iterator[Rule]:
        steps = [*self._arriving(), *self._of_host()]
        if forwards:
            steps += [*self._published(), *self._egress(), *self._egress_replies()]
        if self._version == 6:
            for checkpoint in dict(steps):
                yield (
                    f"count_{checkpoint}",
                    "",
                    [match(meta("nfproto"), "ipv6"), goto(f"count_{checkpoint}6")],
                )
        for checkpoint, expressions in steps:
            yield _name(f"count_{checkpoint}", self._version), "", expressions

    def _count(self, counter: str) -> Expression:
        return {"counter": _name(counter, self._version)}

    def _arriving(self) -> Iterator[_Step]:
        """Packets to the gateway's own address have a reverse path, and would hide the loss of all others."""
        family, own, count = self._family, str(self._family.gateway), self._count
        yield "arrived", [match(self._destination, own), RETURN]
        for direction in ("original", "reply"):
            before_nat = match(tracked_destination(family.protocol, direction), own)
            yield "prerouted", [match(connection("direction"), direction), before_nat, RETURN]
        for stage in ("arrived", "prerouted"):
            for to_host in (match(self._destination, prefix(family.host_sources)), IS_LOCAL):
                yield stage, [_IS_SYN_ACK, to_host, count(f"host_reply_{stage}"), RETURN]
            yield stage, [_IS_SYN_ACK, count(f"backend_{stage}"), RETURN]
            yield stage, [*self._has_egress, count(f"request_{stage}")]

    def _published(self) -> Iterator[_Step]:
        """Routing is left out, because the host may have no route to a client."""
        count, is_published = self._count, marks.has(marks.CONNECTION, marks.PUBLISHED)
        for chain, stage in (("translated", "arrived"), ("before_routing", "prerouted")):
            yield chain, [IS_FIRST, is_published, self._external, count(f"client_{stage}"), RETURN]
        inwards = match(meta("iif"), 0, "!="), self._external, self._to_bridge
        for chain, stage in (("after_routing", "routed"), ("leaving", "left")):
            yield chain, [IS_FIRST, TRANSLATED, *inwards, count(f"client_{stage}"), RETURN]
            yield chain, [TRANSLATED, _IS_SYN_ACK, *self._outwards, count(f"backend_{stage}"), RETURN]

    def _egress(self) -> Iterator[_Step]:
        """Other bridges isolate their containers, so packets to them are not counted as accepted."""
        first, count = (IS_FIRST, NOT_TRANSLATED), self._count
        to_gateway = self._from_bridge, *self._has_egress, match(field("ether", "daddr"), self._gateway.mac)
        has_route = match(self._destination, self._routed, "!="), match(route("oif"), 0, "!=")
        yield "before_routing", [*first, *to_gateway, *has_route, count("egress_prerouted")]
        egress = *first, *self._outwards, *self._has_egress
        is_marked, is_egress = (marks.has(where, marks.ROUTED) for where in (marks.PACKET, marks.CONNECTION))
        yield "after_routing", [*egress, count("egress_routed")]
        yield "forward", [*egress, count("egress_mangled"), is_marked, is_egress, count("egress_marked")]
        to_uplink = marks.has(marks.PACKET, marks.OTHER_BRIDGE, "!=")
        yield "accepted", [*egress, to_uplink, count("egress_accepted")]
        yield "leaving", [*first, *self._outwards, count("egress_left")]
        leaving = IS_FIRST, *self._outwards, is_marked
        yield "leaving", [*leaving, count("egress_needs_nat"), is_egress, count("egress_has_nat")]
        for subnet in self._family.exposed:  # these need no mark
            yield "forward", [*egress, match(self._source, prefix(subnet)), count("egress_marked")]
            yield "leaving", [*leaving, match(_ORIGINAL_SOURCE, span(subnet)), count("egress_has_nat")]

    def _egress_replies(self) -> Iterator[_Step]:
        count, is_reply = self._count, match(connection("direction"), "reply")
        to_container = match(self._destination, self._routed)
        reply = HAS_SNAT, NOT_TRANSLATED, _IS_SYN_ACK, is_reply, self._external, to_container
        for chain, stage in (("translated", "arrived"), ("before_routing", "prerouted")):
            yield chain, [*reply, count(f"egress_reply_{stage}")]
        mangled, marked = (*reply, self._to_bridge), count("egress_reply_marked")
        is_egress = marks.has(marks.CONNECTION, marks.ROUTED)
        yield "after_routing", [*mangled, count("egress_reply_mangled"), is_egress, marked]
        for subnet in self._family.exposed:
            yield "after_routing", [*mangled, match(self._destination, prefix(subnet)), marked]
        to_any_bridge = match(meta("oifkind"), "bridge")  # Docker's bridges can have the same subnets
        for chain, stage in (("after_routing", "routed"), ("leaving", "left")):
            yield chain, [*reply, to_any_bridge, count(f"egress_reply_{stage}")]

    def _of_host(self) -> Iterator[_Step]:
        is_chosen, count = marks.has(marks.CONNECTION, marks.OF_HOST), self._count
        yield "host", [is_chosen, count("host_chosen"), self._to_bridge, count("host_marked")]
        yield "host", [marks.has(marks.PACKET, marks.ROUTED), NOT_TRANSLATED, count("host_chosen")]
        # If both marks were replaced, only the addresses show that the connection has missed its SNAT.
        is_replaced = match(marks.CONNECTION, 0, "!="), NOT_TRANSLATED, self._to_bridge
        from_uplink = (match(self._source, own, "!=") for own in (self._routed, str(self._family.gateway)))
        needs_mark = (match(self._destination, prefix(subnet), "!=") for subnet in self._family.exposed)
        to_container = match(self._destination, self._routed), *needs_mark
        yield "host", [*is_replaced, *from_uplink, *to_container, count("host_chosen")]
        containers: list[object] = [self._routed]
        if self._family.containers is not None:
            containers.append(span(self._family.containers))
        before_nat = tracked_destination(self._family.protocol, "original")
        for addresses in containers:
            yield "untracked", [match(self._destination, addresses), count("host_sent"), RETURN]
            yield "host", [match(before_nat, addresses), count("host_left"), RETURN]
        yield "delivered", [_IS_SYN_ACK, self._from_bridge, count("host_reply_delivered")]
