"""Counts the first packets of IPv4 connections before and after the chains of other firewalls.

Each ``Passage`` is a stretch of the host's IP stack in which tulle itself drops none of the counted packets.
``outcome`` compares its two counters, and `nft list counters table inet tulle` shows them. The rules are in
base chains that exist anyway, where the packets of established connections meet only one more condition.
"""

from collections.abc import Iterable, Iterator
from enum import StrEnum, auto
from ipaddress import IPv4Network
from typing import NamedTuple

from tulle.host.firewall import marks
from tulle.host.firewall.default_gateway import HOST_SOURCES, ROUTED, UNROUTED, Gateway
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
    jump,
    match,
    meta,
    prefix,
    route,
    span,
    tracked_destination,
)
from tulle.host.firewall.nft import Rule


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
PASSAGES = (
    REQUESTS_ARRIVE,
    Passage(*_EGRESS, (), "egress_prerouted", "egress_routed"),
    Passage(*_EGRESS, ("forward",), "egress_routed", "egress_mangled"),
    Passage(*_EGRESS, ("prerouting", "forward"), "egress_mangled", "egress_marked", needs_mark=True),
    Passage(*_EGRESS, _FORWARD, "egress_accepted", "egress_left"),
    Passage(*_EGRESS, _FORWARD, "egress_needs_nat", "egress_has_nat", needs_mark=True),
    Passage(*_EGRESS_REPLY, _PREROUTING, "egress_reply_arrived", "egress_reply_prerouted"),
    Passage(*_EGRESS_REPLY, (), "egress_reply_prerouted", "egress_reply_routed"),
    Passage(*_EGRESS_REPLY, _FORWARD, "egress_reply_routed", "egress_reply_left"),
    Passage(*_CLIENT, _PREROUTING, "client_arrived", "client_prerouted"),
    Passage(*_CLIENT, _FORWARD, "client_routed", "client_left"),
    *REPLIES_ARRIVE,
    Passage(*_BACKEND, _FORWARD, "backend_routed", "backend_left"),
    Passage(*_HOST, ("output", "postrouting"), "host_sent", "host_left"),
    Passage(*_HOST, ("output", "postrouting"), "host_chosen", "host_marked", needs_mark=True),
    Passage(*_HOST_REPLY, ("input",), "host_reply_prerouted", "host_reply_delivered"),
)

_SYN, _ACK = 0x02, 0x10
_ASSURED, _CONFIRMED = 1 << 2, 1 << 3
_FLAGS = field("tcp", "flags")
_IS_SYN, _IS_SYN_ACK = (match(bits(_FLAGS, _SYN | _ACK), flags) for flags in (_SYN, _SYN | _ACK))
_IS_IPV4 = match(meta("nfproto"), "ipv4")
_IS_OPENING = match(bits(connection("status"), _ASSURED), 0), _IS_IPV4
"""Match until the handshake is complete."""
_IS_UDP = match(meta("l4proto"), "udp")
_IS_LATER_DATAGRAM = _IS_UDP, match(bits(connection("status"), _CONFIRMED), _CONFIRMED)
"""A UDP stream without replies is never assured."""
_LIKELY_FIRST = {
    "handshakes": match(bits(_FLAGS, _SYN), _SYN),
    "DNS queries": match(field("udp", "dport"), 53),
    "pings": match(meta("l4proto"), "icmp"),
}
_SOURCE, _DESTINATION = field("ip", "saddr"), field("ip", "daddr")
_ORIGINAL_SOURCE = {"ct": {"key": "ip saddr", "dir": "original"}}
_HAS_EGRESS = match(_SOURCE, f"@{ROUTED}"), match(_SOURCE, f"@{UNROUTED}", "!=")


class Checkpoints:
    """Rules for the main table. ``forwards``: the host is a gateway, or publishes ports."""

    def __init__(self, gateway: Gateway, exposed: Iterable[IPv4Network], forwards: bool) -> None:
        self._gateway, self._exposed, self._forwards = gateway, exposed, forwards
        self._from_bridge, self._to_bridge = (
            match(meta(key), gateway.bridge) for key in ("iifname", "oifname")
        )
        self._to_gateway = match(field("ether", "daddr"), gateway.mac)
        self._outwards = self._from_bridge, match(meta("oifname"), gateway.bridge, "!=")
        self._egress = IS_FIRST, *self._outwards, NOT_TRANSLATED, *_HAS_EGRESS

    def first(self) -> Iterator[Rule]:
        """The rules before the early exits, which rely on marks."""
        forwarding = ("translated", "before_routing", "after_routing") if self._forwards else ()
        for chain in ("leaving", "delivered", *forwarding):
            yield chain, "count first packets", [*_IS_OPENING, jump(f"count_{chain}")]
            yield f"count_{chain}", "", [*_IS_LATER_DATAGRAM, RETURN]
        yield "untracked", "count first packets", [_IS_SYN, jump("count_untracked")]
        yield from self._of_host()
        if self._forwards:
            yield from self._forwarded()

    def before_own_drops(self) -> Iterator[Rule]:
        yield from self._arriving()
        if self._forwards:
            yield "forward", "count first packets", [*self._egress, jump("count_forward")]
            yield _count("forward", "egress_mangled")
            has_marks = (marks.has(where, marks.ROUTED) for where in (marks.PACKET, marks.CONNECTION))
            yield _count("forward", "egress_marked", *has_marks)
            for subnet in self._exposed:  # these need no mark
                yield _count("forward", "egress_marked", match(_SOURCE, prefix(subnet)))

    def after_own_drops(self) -> Iterator[Rule]:
        """Other bridges isolate their containers, so packets to them are not counted."""
        if self._forwards:
            to_uplink = marks.has(marks.PACKET, marks.OTHER_BRIDGE, "!=")
            yield (
                "forward",
                "count what is accepted",
                [*self._egress, to_uplink, {"counter": "egress_accepted"}],
            )

    def _arriving(self) -> Iterator[Rule]:
        """The raw table comes before conntrack, so headers must tell. Counting all UDP would slow it.

        Packets to the gateway's own address have a reverse path, and would hide the loss of all others.
        """
        own = str(self._gateway.address)
        yield "count_arrived", "", [match(_DESTINATION, own), RETURN]
        for direction in ("original", "reply"):
            before_nat = (
                match(connection("direction"), direction),
                match(tracked_destination("ip", direction), own),
            )
            yield "count_prerouted", "", [*before_nat, RETURN]
        for chain, stage in (("spoofed", "arrived"), ("before_routing", "prerouted")):
            for name, kind in _LIKELY_FIRST.items():
                yield (
                    chain,
                    f"count {name}",
                    [kind, self._from_bridge, _IS_IPV4, self._to_gateway, jump(f"count_{stage}")],
                )
            for to_host in (match(_DESTINATION, prefix(HOST_SOURCES)), IS_LOCAL):
                yield f"count_{stage}", "", [_IS_SYN_ACK, to_host, {"counter": f"host_reply_{stage}"}, RETURN]
            yield f"count_{stage}", "", [_IS_SYN_ACK, {"counter": f"backend_{stage}"}, RETURN]
            yield _count(stage, f"request_{stage}", *_HAS_EGRESS)

    def _forwarded(self) -> Iterator[Rule]:
        """Routing is left out for published ports, because the host may have no route to a client."""
        external, reply = (
            match(meta("iifname"), self._gateway.bridge, "!="),
            match(connection("direction"), "reply"),
        )
        has_route = match(_DESTINATION, f"@{ROUTED}", "!="), match(route("oif"), 0, "!=")
        routable = IS_FIRST, self._from_bridge, NOT_TRANSLATED, *_HAS_EGRESS, self._to_gateway, *has_route
        yield _count("before_routing", "egress_prerouted", *routable)
        redirected = _IS_UDP, self._from_bridge, TRANSLATED  # a DNS query may have another port by now
        yield "count_before_routing", "", [*redirected, jump("count_prerouted")]
        egress_reply = (
            _IS_SYN_ACK,
            external,
            reply,
            NOT_TRANSLATED,
            HAS_SNAT,
            match(_DESTINATION, f"@{ROUTED}"),
        )
        is_egress, is_published = (
            marks.has(marks.CONNECTION, mark) for mark in (marks.ROUTED, marks.PUBLISHED)
        )
        for chain, stage in (("translated", "arrived"), ("before_routing", "prerouted")):
            yield _count(chain, f"egress_reply_{stage}", *egress_reply)
            yield _count(chain, f"client_{stage}", IS_FIRST, external, is_published)
        is_forwarded = match(meta("iif"), 0, "!=")
        to_any_bridge = match(meta("oifkind"), "bridge")  # Docker's bridges can have the same subnets
        for chain, stage in (("after_routing", "routed"), ("leaving", "left")):
            yield _count(
                chain, f"client_{stage}", IS_FIRST, is_forwarded, external, self._to_bridge, TRANSLATED
            )
            yield _count(chain, f"egress_reply_{stage}", *egress_reply, to_any_bridge)
            yield _count(chain, f"backend_{stage}", _IS_SYN_ACK, *self._outwards, TRANSLATED)
        yield _count("after_routing", "egress_routed", *self._egress)
        yield _count("leaving", "egress_left", IS_FIRST, *self._outwards, NOT_TRANSLATED)
        leaving = IS_FIRST, *self._outwards, marks.has(marks.PACKET, marks.ROUTED)
        yield _count("leaving", "egress_needs_nat", *leaving)
        yield _count("leaving", "egress_has_nat", *leaving, is_egress)
        for subnet in self._exposed:
            yield _count("leaving", "egress_has_nat", *leaving, match(_ORIGINAL_SOURCE, span(subnet)))

    def _of_host(self) -> Iterator[Rule]:
        yield "count_leaving", "", [match(meta("iif"), 0), _IS_SYN, jump("count_host")]
        is_chosen = marks.has(marks.CONNECTION, marks.OF_HOST)
        yield _count("host", "host_chosen", is_chosen)
        yield _count("host", "host_chosen", marks.has(marks.PACKET, marks.ROUTED), NOT_TRANSLATED)
        yield _count("host", "host_marked", is_chosen, self._to_bridge)
        containers: list[object] = [f"@{ROUTED}"]
        if (inside := self._gateway.inside) is not None:
            containers.append(span(inside))
        before_nat = tracked_destination("ip", "original")
        for addresses in containers:
            yield "count_untracked", "", [match(_DESTINATION, addresses), {"counter": "host_sent"}, RETURN]
            yield "count_host", "", [match(before_nat, addresses), {"counter": "host_left"}, RETURN]
        yield _count("delivered", "host_reply_delivered", _IS_SYN_ACK, self._from_bridge)


def _count(checkpoint: str, counter: str, *conditions: Expression) -> Rule:
    return f"count_{checkpoint}", "", [*conditions, {"counter": counter}]
