"""Classifies each network interface of this host by what is behind it (``Reach``): a physical ``NETWORK``, a
``TUNNEL``, or only things ``INSIDE`` this host. Bridges, bonds and VLANs are classified by the interfaces
that they use.
"""

from collections.abc import Iterable, Mapping

from tulle.host.netlink.values import Link
from tulle.node.reach import Reach

_TUNNELS = frozenset(
    (
        *("amt", "bareudp", "geneve", "gtp", "ovpn", "tun", "vti", "vti6", "vxlan", "wireguard", "xfrm"),
        *("erspan", "gre", "gretap", "ip6erspan", "ip6gre", "ip6gretap", "ip6tnl", "ipip", "sit"),
    )
)
_STACKED = frozenset(("ipvlan", "ipvtap", "macsec", "macvlan", "macvtap", "vlan"))
"""Kinds of interfaces that send through a parent interface, and so have its reach."""
_OF_PORTS = frozenset(("bond", "bridge", "team"))
"""Kinds of interfaces that have ports, and so have the best reach of their ports."""
_INSIDE = frozenset(("dummy", "ifb"))
_LOOPBACK = "lo"


def reach_of_links(links: Mapping[int, Link], container_network: Iterable[int]) -> dict[int, Reach]:
    """What is behind each link, by index. ``container_network``: the links of tulle itself."""
    known = dict.fromkeys(container_network, Reach.TUNNEL)
    for index in links:
        _find(index, links, known)
    return known


def _find(index: int, links: Mapping[int, Link], known: dict[int, Reach]) -> Reach:
    """The reach of one link. ``known`` caches the results."""
    if index not in known:
        known[index] = Reach.NETWORK  # provisional: ends the recursion if an interface refers to itself
        known[index] = _reach(links[index], links, known) if index in links else Reach.NETWORK
    return known[index]


def _reach(link: Link, links: Mapping[int, Link], known: dict[int, Reach]) -> Reach:
    if link.kind in _TUNNELS:
        return Reach.TUNNEL
    if link.kind in _STACKED and link.peer_namespace is None:
        return _find(link.peer, links, known)  # ``peer`` is the parent, in this namespace
    if link.kind in _OF_PORTS:
        return _reach_of_ports([port for port in links.values() if port.master == link.index], links, known)
    return Reach.INSIDE if link.kind in _INSIDE or link.name == _LOOPBACK else Reach.NETWORK


def _reach_of_ports(ports: Iterable[Link], links: Mapping[int, Link], known: dict[int, Reach]) -> Reach:
    """The best reach among the ports of a bridge or bond. Ports of the kind "veth" or "tun" are ignored: they
    are containers or virtual machines.
    """
    found = {_find(port.index, links, known) for port in ports if port.kind not in ("veth", "tun")}
    if Reach.NETWORK in found:
        return Reach.NETWORK
    return Reach.TUNNEL if Reach.TUNNEL in found else Reach.INSIDE
