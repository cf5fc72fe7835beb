"""Finds what other pod networks, such as flannel or Calico, have left on this node, and removes flannel's
part on request.

All functions block, and raise OSError.
"""

import logging
import socket
from fnmatch import fnmatchcase
from ipaddress import IPv4Network
from typing import NamedTuple

from tulle.features.kubernetes.cni_files import NETWORKS, network_files
from tulle.host.firewall.kubernetes import pods_iptables
from tulle.host.firewall.kubernetes.pods_iptables import IptablesChain
from tulle.host.netlink import interfaces
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.links import bridge_ports
from tulle.host.netlink.requests import Rtnl
from tulle.host.nftables import nft
from tulle.text import some_of

log = logging.getLogger(__name__)

_BIRD, _FELIX = 12, 80
"""The protocol numbers of Calico's routes."""
FLANNEL_BRIDGE = "cni0"


class PodNetwork(NamedTuple):
    """How to recognize the parts of a pod network on a node. ``links`` are network interfaces."""

    name: str
    links: tuple[str, ...]  # glob patterns
    chains: tuple[IptablesChain, ...]
    files: str  # a glob pattern for its CNI files
    common_links: tuple[str, ...] = ()
    """Patterns for names that other software uses too. Such an interface belongs to this pod network only if
    it has a route into the pod range."""
    tables: tuple[tuple[str, str], ...] = ()  # nftables tables, as name and family
    route_protocols: tuple[int, ...] = ()

    def cni_files(self) -> list[str]:
        return [file.name for file in network_files() if fnmatchcase(file.name, self.files)]

    def routes_through(self, link: str) -> bool:
        return _matches(link, (*self.links, *self.common_links))


FLANNEL = PodNetwork(
    "flannel",
    links=("flannel.*", "flannel-v6.*", "flannel-wg*"),
    common_links=(FLANNEL_BRIDGE,),
    chains=(
        IptablesChain("nat", "FLANNEL-POSTRTG", "POSTROUTING"),
        IptablesChain("filter", "FLANNEL-FWD", "FORWARD"),
    ),
    tables=(("flannel-ipv4", "ip"), ("flannel-ipv6", "ip6")),
    files="10-flannel.conf*",
)
CALICO = PodNetwork(
    "Calico",
    links=("vxlan.calico", "vxlan-v6.calico", "wireguard.cali"),
    common_links=("tunl0", "cali*"),
    chains=(IptablesChain("nat", "cali-nat-outgoing", "cali-POSTROUTING"),),
    files="10-calico.conf*",
    route_protocols=(_BIRD, _FELIX),
)
WEAVE = PodNetwork(
    "Weave Net",
    links=("weave", "vethwe-bridge", "vethwe-datapath"),
    chains=(IptablesChain("nat", "WEAVE", "POSTROUTING"), IptablesChain("filter", "WEAVE-NPC", "FORWARD")),
    files="10-weave.conf*",
)
KUBE_ROUTER = PodNetwork(
    "kube-router",
    links=(),
    common_links=("kube-bridge",),
    chains=(
        IptablesChain("filter", "KUBE-ROUTER-FORWARD", "FORWARD"),
        IptablesChain("filter", "KUBE-ROUTER-INPUT", "INPUT"),
        IptablesChain("filter", "KUBE-ROUTER-OUTPUT", "OUTPUT"),
    ),
    files="10-kuberouter.conf*",
)
"""kube-router is also the policy controller of k3s. Its rules reject packets for former pods' addresses."""
_KNOWN = FLANNEL, CALICO, WEAVE, KUBE_ROUTER


class Leftovers(NamedTuple):
    """What one pod network has on this node. ``routes`` take precedence over tulle's route to its pods."""

    links: list[str]
    routes: list[IPv4Network]
    chains: list[IptablesChain]
    tables: list[tuple[str, str]]
    files: list[str]

    def __str__(self) -> str:
        names = {
            "interfaces": self.links,
            "routes": list(map(str, self.routes)),
            "iptables chains": [chain.name for chain in self.chains],
            "nftables tables": [name for name, _ in self.tables],
            "CNI files": self.files,
        }
        return ", ".join(f"{kind} ({some_of(found)})" for kind, found in names.items() if found)


class _Route(NamedTuple):
    """A route into the pod range. ``link`` is the name of its interface; "" for a blackhole route."""

    destination: IPv4Network
    link: str
    protocol: int


def find(pod_range: IPv4Network, bridge: str) -> dict[PodNetwork, Leftovers]:
    """The interfaces, routes, firewall rules and CNI files of each known pod network on this node.

    ``bridge`` is tulle's bridge.
    """
    links = dict(socket.if_nameindex())
    routes = [route for route in _routes_into(pod_range, links) if route.link != bridge]
    # Calico routes only parts of the range. A route to the whole range is from a user's own BIRD daemon.
    to_blocks = [route for route in routes if route.destination != pod_range]
    chains = pods_iptables.existing(chain for network in _KNOWN for chain in network.chains)
    found = {}
    for network in _KNOWN:
        through_links = [route for route in routes if network.routes_through(route.link)]
        by_protocol = [route for route in to_blocks if route.protocol in network.route_protocols]
        named = {name for name in links.values() if name != bridge and _matches(name, network.links)}
        leftovers = Leftovers(
            links=sorted(named | {route.link for route in through_links}),
            routes=sorted({route.destination for route in through_links + by_protocol}),
            chains=[chain for chain in network.chains if chain in chains],
            tables=[table for table in network.tables if nft.exists(*table)],
            files=network.cni_files(),
        )
        if any(leftovers):
            found[network] = leftovers
    return found


def flannel_pods() -> int:
    """How many pods are still attached to flannel's bridge."""
    if (index := interfaces.index_of(FLANNEL_BRIDGE)) is None:
        return 0
    with Rtnl() as rtnl:
        return len(bridge_ports(rtnl, index))


def remove(leftovers: Leftovers) -> None:
    """Remove these files, firewall rules and interfaces. The kernel removes the routes with
    their interfaces.
    """
    log.info("removing %s", leftovers)
    for name in leftovers.files:
        (NETWORKS / name).unlink(missing_ok=True)
    for chain in leftovers.chains:
        pods_iptables.remove(chain)
    nft.apply_here([command for table in leftovers.tables for command in nft.removal(*table)])
    with Rtnl() as rtnl:
        for name in leftovers.links:
            rtnl.send([netlink.delete_named_link(name)])


def _routes_into(pod_range: IPv4Network, links: dict[int, str]) -> list[_Route]:
    with Rtnl() as rtnl:
        listed = rtnl.dump(netlink.list_routes(netlink.MAIN_TABLE))
    routes = []
    for route in listed:
        destination = route.ipv4_network
        if destination.subnet_of(pod_range):
            routes.append(_Route(destination, links.get(route.link, ""), route.protocol))
    return routes


def _matches(name: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)
