"""Sends connections to the InternalIPs of some Kubernetes nodes through the pod network.

The InternalIP of a node at another site is private or behind a firewall, so the underlay does not reach it.
``features/kubernetes/node_routes.py`` chooses the nodes, and passes them here as a ``Selection``.

The table ``ip tulle-nodes`` marks each new connection to such an address, after kube-proxy's DNAT. A routing
rule sends marked packets to that node's address on the pod network, and they are masqueraded, so the replies
take the same path. Inbound connections and existing TCP connections keep the underlay. All of this works
while no daemon runs.

A UDP server on 0.0.0.0 replies from the source address of its route to the client. That would be its node's
address on the pod network, although the client has asked the InternalIP. So a second routing table gives UDP
packets to other nodes this node's InternalIP as their source.

Functions block, and raise OSError.
"""

import errno
import socket
from collections.abc import Iterable, Iterator, Mapping, Set
from dataclasses import replace
from ipaddress import IPv4Address
from typing import ClassVar, NamedTuple

import msgspec

from tulle.host.firewall import marks
from tulle.host.firewall.tables import NODES
from tulle.host.netlink import conntrack, interfaces, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Request, Rtnl
from tulle.host.nftables import nft
from tulle.host.nftables.expressions import (
    ACCEPT,
    DROP,
    IS_FIRST,
    MASQUERADE,
    TCP_UDP,
    TRANSLATED,
    any_of,
    field,
    jump,
    match,
    meta,
)
from tulle.host.reconcile.objects import KernelObject, Sysctl
from tulle.host.reconcile.routing_rules import KERNEL_PROTOCOL, RoutingRules, Rule

_ROUTING_TABLE, _REPLY_TABLE = 6787, 6788
# The mark ``OF_HOST`` selects the route through the pod network.
_RULES = RoutingRules((Rule(_ROUTING_TABLE, marks.OF_HOST, marks.MASK),), _ROUTING_TABLE)
_REPLY_RULES = RoutingRules((Rule(_REPLY_TABLE, incoming="lo", protocol=socket.IPPROTO_UDP),), _REPLY_TABLE)
_DISCARD, _SSH = 9, 22  # ports
_MANAGEMENT_PORTS = _SSH, 1194, 2379, 2380, 9345, 41641, 51820
"""SSH, OpenVPN, etcd, RKE2's supervisor, Tailscale and WireGuard. They must work even if the pod network is
down, so they use the underlay wherever it reaches the node.
"""
_BLOCKED = errno.EPERM, errno.EINVAL, errno.EACCES, errno.EHOSTUNREACH, errno.ENETUNREACH
"""The errors of a blocked ``sendto``, in order: a firewall, a blackhole route, a prohibit route, an
unreachable route, and no route.
"""
# nftables runs the chains of a hook by ascending priority. DNAT has -100, and source NAT has 100.
_CHAINS = (
    nft.Chain("select"),  # decides whether a new connection takes the pod network
    nft.Chain("forwarded", "prerouting", "filter", -99),
    nft.Chain("arriving", "input", "filter", -99),
    nft.Chain("local", "output", "route", -99),
    nft.Chain("source", "postrouting", "nat", 99),
    nft.Chain("leaving", "postrouting", "filter", 300),
)
_EMPTY_UDP_LENGTH = 8  # the length field of a datagram without data: only its header
_ONLINK, _UNICAST = 4, 1  # RTNH_F_ONLINK, RTN_UNICAST
_HAS_MAC_ADDRESS = 0x02 | 0x04 | 0x08 | 0x10 | 0x80
"""The states in which a neighbour entry has a MAC address: reachable, stale, delay, probe and permanent."""


class NodeRoutes(msgspec.Struct, frozen=True):
    """One routing table with routes to other nodes. A ``KernelObject``.

    ``next_hops``: for each destination, that node's address on the pod network. ``source``: the routes'
    preferred source address.
    """

    table: int
    bridge: str
    next_hops: Mapping[IPv4Address, IPv4Address]
    source: IPv4Address | None = None
    kind: ClassVar[str] = "route"

    def __str__(self) -> str:
        return f"the routes to other nodes in table {self.table}"

    def difference(self, rtnl: Rtnl) -> str:
        return "" if _read(rtnl, self.table) == self._wanted() else "were changed"

    def restore(self, rtnl: Rtnl) -> None:
        existing, link = _read(rtnl, self.table), interfaces.index_of(self.bridge) or 0
        obsolete = existing.keys() - self.next_hops.keys()
        requests = [_route(netlink.DELROUTE, self.table, address) for address in obsolete]
        missing_or_changed = self._wanted().items() - existing.items()
        for address, (next_hop, source) in missing_or_changed:
            route = _route(netlink.NEWROUTE, self.table, address)
            route = netlink.extend_route(route, gateway=str(next_hop), link=link, source=source or None)
            requests.append(replace(route, flags=netlink.CREATE | netlink.REPLACE))
        rtnl.send(requests)

    def _wanted(self) -> dict[IPv4Address, tuple[IPv4Address, str]]:
        """The routes, in the form that ``_read`` returns."""
        return {address: (next_hop, str(self.source or "")) for address, next_hop in self.next_hops.items()}


class Selection(NamedTuple):
    """Which other nodes this node reaches through the pod network. The methods build the table and routes."""

    bridge: str
    next_hops: Mapping[IPv4Address, IPv4Address]
    """Each *routed* InternalIP, which takes the pod network, with its node's address on that network."""
    public: Set[IPv4Address]  # the routed InternalIPs that the underlay reaches too
    nodes: Set[IPv4Address]  # the addresses of all other nodes on the pod network
    underlay_ports: Set[int]  # connections from or to these ports never take the pod network
    internal_ip: IPv4Address | None  # of this node

    def kernel_objects(self) -> list[KernelObject]:
        """The routes and routing rules, and a sysctl that lets replies pass strict reverse-path filtering."""
        routes = NodeRoutes(_ROUTING_TABLE, self.bridge, self.next_hops)
        replies = NodeRoutes(_REPLY_TABLE, self.bridge, {node: node for node in self.nodes}, self.internal_ip)
        return [Sysctl(_src_valid_mark(self.bridge), "1"), routes, _RULES, replies, _REPLY_RULES]

    def without_public(self) -> Selection:
        """The selection for the time without a daemon: the ``public`` addresses use the underlay again."""
        private = {address: self.next_hops[address] for address in self.next_hops.keys() - self.public}
        return self._replace(next_hops=private, public=set())

    def table(self) -> list[nft.Command]:
        members = {"routed": self.next_hops.keys(), "public": self.public, "nodes": self.nodes}
        sets = [nft.Set(name, "ipv4_addr", list(map(str, sorted(members[name])))) for name in members]
        return NODES.commands(_CHAINS, self._rules(), sets)

    def forget_misrouted_flows(self) -> None:
        """Delete the conntrack entries of UDP flows that take the underlay instead of the pod network, or the
        reverse. A flow would otherwise keep its old route for as long as the client sends.
        """

        def is_misrouted(entry: conntrack.ConntrackEntry) -> bool:
            if {entry.source.port, entry.translated.port} & self.underlay_ports:
                return False
            if entry.translated.address in self.public and entry.translated.port in _MANAGEMENT_PORTS:
                return False
            takes_pod_network = (entry.mark & marks.MASK) == marks.OF_HOST
            should_take_pod_network = entry.translated.address in self.next_hops
            return takes_pod_network != should_take_pod_network

        conntrack.forget_udp(is_misrouted)

    def _rules(self) -> Iterator[nft.Rule]:
        """The table's rules, each as (chain, comment, expressions).

        The decision for a connection is stored in its conntrack mark. Routing rules see only packet marks, so
        the mark is copied to each packet before routing, and cleared when the packet leaves.
        """
        is_routed, bridge = marks.has(marks.CONNECTION, marks.OF_HOST), self.bridge
        to_node = match(field("ip", "daddr"), "@routed")
        for chain in ("forwarded", "local"):
            yield chain, "new connections", [IS_FIRST, to_node, jump("select")]
            yield chain, "routed connections", [is_routed, marks.give(marks.PACKET, marks.OF_HOST)]
        # In "select", ACCEPT leaves a connection unmarked, so that it keeps the underlay.
        ports = any_of(sorted(self.underlay_ports))
        for end in ("sport", "dport"):
            yield "select", "tunnels and the API server", [TCP_UDP, match(field("th", end), ports), ACCEPT]
        managing = [TCP_UDP, match(field("th", "dport"), any_of(_MANAGEMENT_PORTS))]
        yield "select", "management", [match(field("ip", "daddr"), "@public"), *managing, ACCEPT]
        # A first packet from the SSH port is not a new connection, but a reply in an inbound session.
        yield "select", "sessions that conntrack has lost", [match(field("tcp", "sport"), _SSH), ACCEPT]
        yield "select", "through the pod network", [marks.give(marks.CONNECTION, marks.OF_HOST)]
        yield "source", "replies take the pod network", [is_routed, MASQUERADE]
        # Another node connects to a Service here from its address on the pod network. kube-proxy mistakes
        # that for a pod's address, so after its DNAT (``TRANSLATED``) to a remote backend, it does not
        # masquerade the connection.
        from_node = [match(meta("iifname"), bridge), TRANSLATED, match(field("ip", "saddr"), "@nodes")]
        yield "source", "replies of backends pass this node", [*from_node, MASQUERADE]
        # Drop the empty datagrams that the function ``blocked`` sends on other nodes.
        is_test = [match(field("udp", "dport"), _DISCARD), match(field("udp", "length"), _EMPTY_UDP_LENGTH)]
        yield "arriving", "tests of other nodes", [*is_test, match(field("ip", "saddr"), "@nodes"), DROP]
        # Without tulle's route, the outbound packets of a marked connection would leave unencrypted.
        in_clear = [*marks.SENT_BY_HOST, match(meta("oifname"), bridge, "!=")]
        yield "leaving", "the route is gone", [*in_clear, DROP]
        yield "leaving", "no mark for tunnels", [is_routed, marks.give(marks.PACKET, 0)]


def existing_next_hops() -> dict[IPv4Address, IPv4Address]:
    """The routed InternalIPs in the kernel, each with its next hop."""
    with Rtnl() as rtnl:
        return {address: next_hop for address, (next_hop, _) in _read(rtnl, _ROUTING_TABLE).items()}


def blocked(routed: Iterable[IPv4Address]) -> list[IPv4Address]:
    """The addresses that this node's own routes or firewall block, found by sending each an empty datagram.

    A routed address can still be blocked: the kernel looks up a route before the packet gets its mark, and
    other firewalls' output chains see the interface of that first route.
    """
    found = []
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        for address in sorted(routed):
            try:
                sender.sendto(b"", socket.MSG_DONTWAIT, (str(address), _DISCARD))
            except OSError as error:
                if error.errno not in _BLOCKED:
                    raise
                found.append(address)
    return found


def lan_of(address: IPv4Address) -> int | None:
    """The index of the interface that reaches the address without a router; None if there is none."""
    with Rtnl() as rtnl:
        route = rtnl.get(netlink.find_route(address))
    if route is None or route.gateway:
        return None
    return route.link


def link_of_neighbour(address: IPv4Address) -> str:
    """The interface on which a machine has answered ARP for the address, or "". Sends no packet."""
    if (index := lan_of(address)) is None:
        return ""
    with Rtnl() as rtnl:
        neighbour = rtnl.get(netlink.find_neighbour(index, address))
    if neighbour is None or not neighbour.state & _HAS_MAC_ADDRESS:
        return ""
    return interfaces.name_of(index) or ""


def remove(bridge: str) -> None:
    """Remove the nftables table, the routing rules and the routes, and reset the sysctl."""
    if NODES.exists() and sysctl.read(_src_valid_mark(bridge)) is not None:
        sysctl.write({_src_valid_mark(bridge): "0"})
    NODES.remove()
    with Rtnl() as rtnl:
        for rules, table in ((_RULES, _ROUTING_TABLE), (_REPLY_RULES, _REPLY_TABLE)):
            rules.remove(rtnl)
            NodeRoutes(table, bridge, {}).restore(rtnl)


def _src_valid_mark(bridge: str) -> str:
    """The name of the sysctl that makes the bridge's reverse-path filter use the packet's mark."""
    return f"ipv4/conf/{bridge}/src_valid_mark"


def _read(rtnl: Rtnl, table: int) -> dict[IPv4Address, tuple[IPv4Address, str]]:
    """For each destination in a routing table: its next hop, and its preferred source address or ""."""
    return {
        IPv4Address(route.destination): (
            IPv4Address(route.gateway),
            route.source,
        )
        for route in rtnl.dump(netlink.list_routes(table))
        if route.prefix_length == 32 and route.gateway
    }


def _route(kind: int, table: int, address: IPv4Address) -> Request:
    """The request for a route to one address. It is on-link, because the bridge may have no address yet."""
    fields = {"family": socket.AF_INET, "dst_len": 32, "proto": KERNEL_PROTOCOL, "type": _UNICAST}
    route = Request(kind, 0, fields | {"flags": _ONLINK if kind == netlink.NEWROUTE else 0}, ())
    return netlink.extend_route(route, destination=str(address), table=table)
