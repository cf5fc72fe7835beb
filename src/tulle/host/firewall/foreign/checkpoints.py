"""Builds the nftables tables of the firewall check, which notices traffic that other firewalls drop.

The tables count packets before and after the other firewalls' hooks. A ``StackPath`` describes one kind of
packet and its two counters: ``entered`` before the hooks, and ``left`` after them. ``outcome`` reports a loss
if only ``entered`` grows. For example, a container's SYN to the internet belongs to ``EGRESS_ARRIVES``. It is
counted as entered in the chain "arrived", and as left in the chain "routed", unless a prerouting chain has
dropped it in between. Two principles prevent false alarms:

- ``entered`` is narrow: it leaves out the packets that tulle itself drops.
- ``left`` is wide: it sees every successful packet of ``entered``, whatever NAT has done to it.

The host routes containers' packets by their marks, so a firewall that overwrites a mark also causes a loss. A
third counter, ``unmarked``, counts such packets. If they still reach the chain "leaving", a RETURN keeps them
from counting as ``left``.

A packet passes the chains in this order (``CHAINS``):

    forwarded:     arrived, translated, routed, allowed, leaving
    for the host:  arrived, translated, delivered
    of the host:   sent, leaving

The tables' base chains slow all traffic, so the tables exist only while ``firewall_check`` needs them.
`nft list counters table ip tulle-check` shows the counters.
"""

from collections.abc import Iterator, Sequence
from enum import StrEnum, auto
from ipaddress import IPv4Network, IPv6Network, collapse_addresses
from typing import NamedTuple

from tulle.host.firewall import marks, tables
from tulle.host.firewall.default_gateway import HOST_SOURCES, HOST_SOURCES_6, Gateway, Routed
from tulle.host.maps.egress import GATEWAY_MAC
from tulle.host.netlink.own_interfaces import RESOLVER_6
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    HAS_NO_SNAT,
    HAS_SNAT,
    IS_FIRST,
    IS_LOCAL,
    IS_REPLY,
    IS_REQUEST,
    IS_SYN,
    IS_SYN_ACK,
    NOT_TRANSLATED,
    RETURN,
    TRANSLATED,
    Expression,
    field,
    match,
    meta,
    prefix,
    route,
    tracked_destination,
)
from tulle.host.nftables.nft import Chain, Rule
from tulle.networks.ipv6 import PREFIX, subnet_with_prefix

FAMILIES = {4: "ip", 6: "ip6"}
"""Each IP version has a table, because a firewall can block one and not the other."""


class Traffic(StrEnum):
    EGRESS = auto()  # containers' connections to external networks
    PUBLISHED = auto()  # connections to published ports
    HOST = auto()  # this host's connections to containers


class StackPath(NamedTuple):
    """One kind of packet, on the part of its way through the IP stack that lies between two counters.

    ``entered``, ``left`` and ``unmarked`` are the names of its counters.
    """

    name: str
    traffic: Traffic
    packets: str  # their description in messages
    hooks: tuple[str, ...]  # the netfilter hooks between the two counters
    from_container: bool = False  # other firewalls' reverse-path checks may drop such packets
    is_reply: bool = False  # the firewall has accepted the request, so a loss cannot be intended
    version: int = 4  # of IP

    def over(self, version: int) -> StackPath:
        return self._replace(version=version)

    @property
    def entered(self) -> str:
        return f"{self.name}_entered{self.version}"

    @property
    def left(self) -> str:
        return f"{self.name}_left{self.version}"

    @property
    def unmarked(self) -> str:
        return f"{self.name}_unmarked{self.version}"


_FORWARDED = "prerouting", "forward", "postrouting"
_TO_EXTERNAL = "new connections from containers to external networks"

# Egress has a path on each side of tulle's own forward chain, which drops what isolation forbids.
EGRESS_ARRIVES = StackPath(
    "egress_arrives", Traffic.EGRESS, _TO_EXTERNAL, ("prerouting", "forward"), from_container=True
)
_EGRESS_LEAVES = StackPath("egress_leaves", Traffic.EGRESS, _TO_EXTERNAL, ("forward", "postrouting"))
# Egress through a gateway host: the first frame of a flow crosses the bridge to the VXLAN device without
# being routed. With br_netfilter, a firewall can drop it there. eBPF then caches no flow, and the two paths
# above see nothing.
_EGRESS_BRIDGED = _EGRESS_LEAVES._replace(name="egress_bridged")
_EGRESS_REPLY = StackPath(
    "egress_reply", Traffic.EGRESS, "replies from external networks to containers", _FORWARDED
)
_CLIENT = StackPath("client", Traffic.PUBLISHED, "new connections to published ports", _FORWARDED)
_BACKEND = StackPath(
    "backend", Traffic.PUBLISHED, "replies of published ports", _FORWARDED, from_container=True, is_reply=True
)
_HOST = StackPath(
    "host", Traffic.HOST, "this host's connections to container addresses", ("output", "postrouting")
)
_HOST_REPLY = StackPath(
    "host_reply",
    Traffic.HOST,
    "containers' replies to this host",
    ("prerouting", "input"),
    from_container=True,
    is_reply=True,
)
_EGRESS = EGRESS_ARRIVES, _EGRESS_LEAVES, _EGRESS_BRIDGED, _EGRESS_REPLY
STACK_PATHS = tuple(
    path.over(version) for version in FAMILIES for path in (*_EGRESS, _CLIENT, _BACKEND, _HOST, _HOST_REPLY)
)

CHAINS = (
    Chain("arrived", "prerouting", "filter", -304),  # before the raw table of iptables
    Chain("translated", "prerouting", "filter", -98),  # after DNAT, and after tulle has marked the packet
    Chain("routed", "forward", "filter", -6),  # after the mangle table, before tulle's forward chain
    Chain("allowed", "forward", "filter", -4),  # after tulle's forward chain, before the filter table
    Chain("sent", "output", "filter", -309),
    Chain("delivered", "input", "filter", 311),
    Chain("leaving", "postrouting", "filter", 301),
)

_HAS_ROUTE = match(route("oif"), 0, "!="), match(route("type"), "local", "!=")
"""Match packets that the host can forward: it has a route to their destination, which is not local."""
_LACKS_CONNECTION_MARK = marks.has(marks.CONNECTION, marks.ROUTED, "!=")
_EGRESS_SET, _NO_EGRESS_SET, _CONTAINERS = "@routed", "@unrouted", "@containers"
"""This table's own sets: the subnets whose default gateway is this host, their parts without egress, and all
container subnets."""


def table(
    version: int, gateway: Gateway, routed: Routed, exposed: Sequence[IPv4Network]
) -> list[nft.Command]:
    """The commands that create the table of one IP version.

    ``exposed``: the IPv4 subnets that this host has routes to, so that their packets need no mark.
    """
    subnets: dict[str, Sequence[IPv4Network] | Sequence[IPv6Network]]
    if version == 4:
        containers = collapse_addresses([*routed.networks, *filter(None, [gateway.inside])])
        subnets = {
            _EGRESS_SET: [*routed.networks],
            _NO_EGRESS_SET: [*routed.without],
            _CONTAINERS: [*containers],
        }
    else:
        subnets = {
            _EGRESS_SET: [*map(subnet_with_prefix, routed.networks)],
            _NO_EGRESS_SET: [*map(subnet_with_prefix, routed.without)],
            _CONTAINERS: [PREFIX],
        }
    kind = f"ipv{version}_addr"
    sets = [
        nft.Set(name.removeprefix("@"), kind, list(map(prefix, members)), {"flags": ["interval"]})
        for name, members in subnets.items()
    ]
    rules = _Rules(version, gateway, exposed if version == 4 else ())
    return tables.CHECK[version].commands(CHAINS, rules.all(), sets)


class _Rules:
    """Builds the counting rules of one IP version, with a method for each ``StackPath``.

    A rule is its chain, a comment, and its matches followed by the counters that it increments.
    ``IS_FIRST`` matches a connection's first packet, ``IS_REQUEST`` all packets in that direction, and
    ``TRANSLATED`` a connection with DNAT.
    """

    def __init__(self, version: int, gateway: Gateway, exposed: Sequence[IPv4Network]) -> None:
        self._version, self._protocol, self._exposed = version, FAMILIES[version], exposed
        self._gateway_ip = str(gateway.address if version == 4 else RESOLVER_6)
        self._source, self._destination = (field(self._protocol, name) for name in ("saddr", "daddr"))
        bridge = gateway.bridge
        self._from_bridge, self._not_from_bridge = (match(meta("iifname"), bridge, op) for op in ("==", "!="))
        self._to_bridge, self._not_to_bridge = (match(meta("oifname"), bridge, op) for op in ("==", "!="))
        # With br_netfilter, the hooks also see bridged packets, which have another destination MAC address.
        self._to_host_mac = self._from_bridge, match(field("ether", "daddr"), gateway.mac)
        self._to_outside = match(self._destination, _CONTAINERS, "!="), *_HAS_ROUTE
        # The source addresses of hosts' own connections to containers.
        self._host_sources = prefix(HOST_SOURCES if version == 4 else HOST_SOURCES_6)
        self._has_egress = match(self._source, _EGRESS_SET), match(self._source, _NO_EGRESS_SET, "!=")
        # The chain "arrived" precedes conntrack, so headers must tell which packets begin a connection.
        is_ping = match(meta("l4proto"), "icmp" if version == 4 else "ipv6-icmp")
        self._first_packets = IS_SYN, match(field("udp", "dport"), 53), is_ping

    def all(self) -> Iterator[Rule]:
        yield from (*self._egress_arrives(), *self._egress_bridged(), *self._egress_leaves())
        yield from (*self._egress_reply(), *self._client(), *self._backend())
        yield from (*self._host(), *self._host_reply())

    def _counters(self, path: StackPath) -> list[Expression]:
        """The statements that count ``entered``, ``left`` and ``unmarked``."""
        own = path.over(self._version)
        return [{"counter": name} for name in (own.entered, own.left, own.unmarked)]

    def _needs_mark(self, address: Expression) -> list[Expression]:
        """Match if this address is a container's, to which the host has no route of its own."""
        return [
            match(address, _EGRESS_SET),
            *(match(address, prefix(subnet), "!=") for subnet in self._exposed),
        ]

    def _egress_arrives(self) -> Iterator[Rule]:
        """Containers' new connections to the outside, up to tulle's forward chain."""
        entered, left, _ = self._counters(EGRESS_ARRIVES)
        for first in self._first_packets:
            yield "arrived", "", [first, *self._to_host_mac, *self._has_egress, *self._to_outside, entered]
            yield "routed", "", [first, *self._to_host_mac, left]
        yield "translated", "redirected, as by a proxy", [TRANSLATED, IS_REQUEST, self._from_bridge, left]

    def _egress_bridged(self) -> Iterator[Rule]:
        """Containers' new connections to the outside that are bridged to an egress gateway."""
        entered, left, _ = self._counters(_EGRESS_BRIDGED)
        internal = _CONTAINERS, self._gateway_ip, self._host_sources
        not_internal = [match(self._destination, addresses, "!=") for addresses in internal]
        bridged = [self._to_bridge, *self._has_egress, *not_internal]
        to_any_gateway = match(field("ether", "daddr"), GATEWAY_MAC)
        for first in self._first_packets:
            yield "allowed", "", [first, to_any_gateway, *bridged, entered]
        yield "leaving", "", [*bridged, match(meta("pkttype"), "multicast", "!="), left]

    def _egress_leaves(self) -> Iterator[Rule]:
        """Containers' new connections to the outside, from tulle's forward chain on.

        A lost mark counts as a loss: tulle drops a packet without its mark, and does not masquerade a
        connection without its mark.
        """
        entered, left, unmarked = self._counters(_EGRESS_LEAVES)
        new_outbound = IS_FIRST, self._from_bridge, self._not_to_bridge
        is_marked, lacks_mark = (marks.has(marks.PACKET, marks.ROUTED, op) for op in ("==", "!="))
        needs_mark = *new_outbound, NOT_TRANSLATED, *self._has_egress, *self._needs_mark(self._source)
        yield "routed", "lost unless tulle restores the mark", [*needs_mark, lacks_mark, entered, unmarked]
        yield "allowed", "", [*new_outbound, NOT_TRANSLATED, is_marked, entered]
        not_masqueraded = _LACKS_CONNECTION_MARK, HAS_NO_SNAT
        yield "leaving", "no reply could return", [*needs_mark, *not_masqueraded, unmarked, RETURN]
        yield "leaving", "", [*new_outbound, NOT_TRANSLATED, left]

    def _egress_reply(self) -> Iterator[Rule]:
        """The SYN-ACKs that reply to containers' masqueraded connections.

        A lost connection mark counts as a loss, because tulle then cannot route the reply.
        """
        entered, left, unmarked = self._counters(_EGRESS_REPLY)
        reply = IS_SYN_ACK, IS_REPLY, HAS_SNAT, NOT_TRANSLATED, self._not_from_bridge
        to_container = match(self._destination, _EGRESS_SET)
        yield "translated", "", [*reply, to_container, entered]
        has_lost_mark = *reply, *self._needs_mark(self._destination), _LACKS_CONNECTION_MARK
        yield "translated", "", [*has_lost_mark, unmarked]
        yield "leaving", "the next reply would not be routed", [*has_lost_mark, self._to_bridge, RETURN]
        to_any_bridge = match(meta("oifkind"), "bridge")  # Docker's bridges can have the same subnets
        yield "leaving", "", [*reply, to_container, to_any_bridge, left]

    def _client(self) -> Iterator[Rule]:
        """External clients' new connections to published ports, which have the mark ``AWAITS_ROUTING``."""
        entered, left, _ = self._counters(_CLIENT)
        yield "translated", "", [IS_FIRST, marks.has(marks.PACKET, marks.AWAITS_ROUTING), entered]
        not_from_host = match(meta("iif"), 0, "!=")  # the host's own packets have no incoming interface
        forwarded = not_from_host, self._not_from_bridge, self._to_bridge
        yield "leaving", "", [IS_FIRST, TRANSLATED, *forwarded, left]

    def _backend(self) -> Iterator[Rule]:
        """The SYN-ACKs of containers to external clients."""
        entered, left, _ = self._counters(_BACKEND)
        to_client = match(self._destination, self._host_sources, "!="), *self._to_outside
        yield "arrived", "", [IS_SYN_ACK, *self._to_host_mac, *to_client, entered]
        yield "leaving", "", [IS_SYN_ACK, self._from_bridge, left]

    def _host(self) -> Iterator[Rule]:
        """The SYNs of this host's own processes to containers.

        A replaced connection mark counts as a loss, because ``host_access`` then skips its SNAT. The
        packet keeps the uplink's address as its source, to which the container cannot reply.
        """
        entered, left, unmarked = self._counters(_HOST)
        yield "sent", "", [IS_SYN, match(self._destination, _CONTAINERS), entered]
        local_syn = IS_SYN, match(meta("iif"), 0)  # no incoming interface: this host has sent it
        # The source is neither in a container subnet nor the containers' default gateway.
        has_uplink_source = [match(self._source, own, "!=") for own in (_EGRESS_SET, self._gateway_ip)]
        has_any_mark = match(marks.CONNECTION, 0, "!=")
        missed_snat = has_any_mark, HAS_NO_SNAT, NOT_TRANSLATED, *has_uplink_source
        to_container = self._to_bridge, *self._needs_mark(self._destination)
        yield "leaving", "no reply could return", [*local_syn, *to_container, *missed_snat, unmarked, RETURN]
        was_to_container = match(tracked_destination(self._protocol, "original"), _CONTAINERS)  # before DNAT
        yield "leaving", "", [*local_syn, was_to_container, left]

    def _host_reply(self) -> Iterator[Rule]:
        """The SYN-ACKs of containers to this host.

        Replies to the default gateway's address are left out: they pass reverse-path checks, and would hide
        the loss of the other replies.
        """
        entered, left, _ = self._counters(_HOST_REPLY)
        not_to_gateway = match(self._destination, self._gateway_ip, "!=")
        # With RETURN, a packet that matches both rules counts only once.
        for to_host in (match(self._destination, self._host_sources), IS_LOCAL):
            yield "arrived", "", [IS_SYN_ACK, *self._to_host_mac, not_to_gateway, to_host, entered, RETURN]
        reply = IS_SYN_ACK, self._from_bridge
        was_not_to_gateway = match(tracked_destination(self._protocol, "reply"), self._gateway_ip, "!=")
        yield "delivered", "", [*reply, was_not_to_gateway, left]
        yield "leaving", "to a client that the host masquerades", [*reply, was_not_to_gateway, HAS_SNAT, left]
