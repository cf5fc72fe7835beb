"""Finds the uplink to a neighbour, and checks that the fast path may use it. Changes nothing."""

import msgspec

from tulle.datapath.tables import BY_ROUTE, Hop
from tulle.datapath.tap_frame import ETHERNET_HEADER
from tulle.host.bpf.filters import Direction
from tulle.host.bpf.hook_order import tc_filters
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Rtnl

_ETHERNET, _NO_HEADER = 1, 0xFFFE  # ``ARPHRD_ETHER``, ``ARPHRD_NONE``
_LINK_HEADERS = {
    **{(_ETHERNET, kind): ETHERNET_HEADER for kind in ("", "veth", "bond", "vlan", "bridge", "macvlan")},
    (_NO_HEADER, "wireguard"): 0,
}
"""The length of the link header of each supported uplink, by hardware type and kind. Network cards have no
kind.
"""


class Unsuitable(Exception):
    """The fast path must not be used. The text says why."""


class Uplink(msgspec.Struct, frozen=True):
    """A link that the fast path may use. ``link_header``: bytes before the IP header of its packets."""

    index: int
    name: str
    link_header: int


def link_to(rtnl: Rtnl, hop: Hop, port: int) -> int:
    """The index of the interface through which tunnel packets leave for the UDP ``port`` of a neighbour.

    ``hop`` has the neighbour's address and the local source address. The source is ``BY_ROUTE`` if the
    routing table chooses it. Raises Unsuitable and OSError.
    """
    source = None if hop.local_ip == BY_ROUTE else hop.local_ip
    route = rtnl.get(netlink.find_udp_route(hop.remote_ip, port, source))
    if route is None:
        raise Unsuitable("there is no route to the peer")
    if not route.link:
        raise Unsuitable("the route to the peer has several next hops")
    return route.link


def inspect(rtnl: Rtnl, index: int, bridge: str) -> Uplink:
    """Check that the fast path may use the interface with this index, and describe it.

    ``bridge`` is the name of tulle's own bridge, which cannot be an uplink. Raises Unsuitable and OSError.
    """
    link = rtnl.get(netlink.get_link_by_index(index))
    if link is None:
        raise Unsuitable("there is no route to the peer")
    name = link.name
    link_header = _LINK_HEADERS.get((link.hardware_type, link.kind))
    if link_header is None or name == bridge:
        raise Unsuitable(f"{name} is not a supported kind of uplink")
    if tc_filters(rtnl, index, Direction.INGRESS):
        raise Unsuitable(f"{name} has tc ingress filters, which must see all packets")
    return Uplink(index, name, link_header)
