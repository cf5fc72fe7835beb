"""Sends connections to the InternalIPs of some Kubernetes nodes through the pod network.

The table ``ip tulle-nodes`` marks each new connection to such an address, after kube-proxy's DNAT. A routing
rule sends marked packets to that node's address on the pod network, and they are masqueraded, so the replies
take the same path. Inbound connections and existing TCP connections keep the underlay. All of this works
while no daemon runs. Functions block, and raise OSError.
"""

import socket
from collections.abc import Iterator, Mapping, Set
from dataclasses import replace
from ipaddress import IPv4Address
from typing import ClassVar, NamedTuple

import msgspec

from tulle.host.firewall import marks, nft
from tulle.host.firewall.after_dnat import TRANSLATED
from tulle.host.firewall.expressions import (
    ACCEPT,
    DROP,
    MASQUERADE,
    TCP_UDP,
    any_of,
    bits,
    connection,
    field,
    match,
    meta,
)
from tulle.host.firewall.owned_table import OwnedTable
from tulle.host.netlink import conntrack, interfaces, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Request, Rtnl
from tulle.host.reconcile.objects import KernelObject, Sysctl
from tulle.host.reconcile.routing_rules import KERNEL_PROTOCOL, RoutingRules, Rule

TABLE = "tulle-nodes"
_ROUTING_TABLE = 6787
_RULES = RoutingRules((Rule(_ROUTING_TABLE, marks.OF_HOST, marks.MASK),), _ROUTING_TABLE)
_CHAINS = (
    nft.Chain("select"),
    nft.Chain("forwarded", "prerouting", "filter", -99),
    nft.Chain("local", "output", "route", -99),
    nft.Chain("source", "postrouting", "nat", 99),
    nft.Chain("leaving", "postrouting", "filter", 300),
)
_IS_FIRST_PACKET = match(bits(connection("status"), 1 << 3), 0)
_ONLINK, _UNICAST = 4, 1
_HAS_MAC_ADDRESS = 0x02 | 0x04 | 0x08 | 0x10 | 0x80
"""The states of a neighbour: reachable, stale, delay, probe and permanent."""


class NodeRoutes(msgspec.Struct, frozen=True):
    """``next_hops``: the address on the pod network for each routed InternalIP. A ``KernelObject``."""

    bridge: str
    next_hops: Mapping[IPv4Address, IPv4Address]
    kind: ClassVar[str] = "route"

    def __str__(self) -> str:
        return f"the routes to other nodes in table {_ROUTING_TABLE}"

    def difference(self, rtnl: Rtnl) -> str:
        return "" if _read(rtnl) == self.next_hops else "were changed"

    def restore(self, rtnl: Rtnl) -> None:
        existing, link = _read(rtnl), ("RTA_OIF", interfaces.index_of(self.bridge) or 0)
        requests = [_route(netlink.DELROUTE, address) for address in existing.keys() - self.next_hops.keys()]
        for address, next_hop in self.next_hops.items() - existing.items():
            route = _route(netlink.NEWROUTE, address)
            attributes = [*route.attributes, ("RTA_GATEWAY", str(next_hop)), link]
            requests.append(replace(route, flags=netlink.CREATE | netlink.REPLACE, attributes=attributes))
        rtnl.send(requests)


class Selection(NamedTuple):
    """``nodes``: the addresses of all other nodes on the pod network. Connections from or to the
    ``underlay_ports`` never take the pod network."""

    routes: NodeRoutes
    nodes: Set[IPv4Address]
    underlay_ports: Set[int]

    def kernel_objects(self) -> list[KernelObject]:
        """With the sysctl, replies pass strict reverse-path filtering."""
        return [Sysctl(_source_check(self.routes.bridge), "1"), self.routes, _RULES]

    def table(self) -> list[nft.Command]:
        sets = [
            nft.Set(name, "ipv4_addr", list(map(str, sorted(addresses))))
            for name, addresses in (("routed", self.routes.next_hops), ("nodes", self.nodes))
        ]
        return nft.whole_table(TABLE, _CHAINS, self._rules(), sets, family="ip")

    def forget_misrouted_flows(self) -> None:
        """A UDP flow keeps the path of its first packet for as long as its client sends."""

        def is_misrouted(entry: conntrack.ConntrackEntry) -> bool:
            if {entry.source.port, entry.translated.port} & self.underlay_ports:
                return False
            is_marked = entry.mark & marks.MASK == marks.OF_HOST
            return is_marked != (entry.translated.address in self.routes.next_hops)

        conntrack.forget_udp(is_misrouted)

    def _rules(self) -> Iterator[nft.Rule]:
        is_routed, bridge = marks.has(marks.CONNECTION, marks.OF_HOST), self.routes.bridge
        to_node = match(field("ip", "daddr"), "@routed")
        for chain in ("forwarded", "local"):
            yield chain, "new connections", [_IS_FIRST_PACKET, to_node, {"jump": {"target": "select"}}]
            yield chain, "routed connections", [is_routed, marks.give(marks.PACKET, marks.OF_HOST)]
        ports = any_of(sorted(self.underlay_ports))
        for end in ("sport", "dport"):
            yield "select", "tunnels and the API server", [TCP_UDP, match(field("th", end), ports), ACCEPT]
        yield "select", "through the pod network", [marks.give(marks.CONNECTION, marks.OF_HOST)]
        yield "source", "replies take the pod network", [is_routed, MASQUERADE]
        # kube-proxy takes another node's address for a pod's, and so may leave it to a backend on any node.
        from_node = [match(meta("iifname"), bridge), TRANSLATED, match(field("ip", "saddr"), "@nodes")]
        yield "source", "replies of backends pass this node", [*from_node, MASQUERADE]
        in_clear = [*marks.SENT_BY_HOST, match(meta("oifname"), bridge, "!=")]
        yield "leaving", "the route is gone", [*in_clear, DROP]
        yield "leaving", "no mark for tunnels", [is_routed, marks.give(marks.PACKET, 0)]


def existing_next_hops() -> dict[IPv4Address, IPv4Address]:
    with Rtnl() as rtnl:
        return _read(rtnl)


def link_of_neighbour(address: IPv4Address) -> str:
    """The interface on which a machine has answered ARP for the address, or "". Sends no packet."""
    with Rtnl() as rtnl:
        route = rtnl.get(netlink.find_route(address))
        if route is None or route.get_attr("RTA_GATEWAY"):
            return ""
        index = route.get_attr("RTA_OIF")
        neighbour = rtnl.get(netlink.find_neighbour(index, address))
    if neighbour is None or not neighbour["state"] & _HAS_MAC_ADDRESS:
        return ""
    return interfaces.name_of(index) or ""


def remove(bridge: str) -> None:
    """Remove all of this, if it exists."""
    if nft.exists(TABLE, "ip") and sysctl.read(_source_check(bridge)) is not None:
        sysctl.write({_source_check(bridge): "0"})
    OwnedTable(TABLE, "ip").remove()
    with Rtnl() as rtnl:
        _RULES.remove(rtnl)
        NodeRoutes(bridge, {}).restore(rtnl)


def _source_check(bridge: str) -> str:
    return f"ipv4/conf/{bridge}/src_valid_mark"


def _read(rtnl: Rtnl) -> dict[IPv4Address, IPv4Address]:
    return {
        IPv4Address(route.get_attr("RTA_DST")): IPv4Address(route.get_attr("RTA_GATEWAY"))
        for route in rtnl.dump(netlink.list_routes(_ROUTING_TABLE))
        if route["dst_len"] == 32 and route.get_attr("RTA_GATEWAY")
    }


def _route(kind: int, address: IPv4Address) -> Request:
    """The next hop is on-link, because the bridge may not have its own address yet."""
    fields = {"family": socket.AF_INET, "dst_len": 32, "proto": KERNEL_PROTOCOL, "type": _UNICAST}
    attributes = [("RTA_DST", str(address)), ("RTA_TABLE", _ROUTING_TABLE)]
    return Request(kind, 0, fields | {"flags": _ONLINK if kind == netlink.NEWROUTE else 0}, attributes)
