"""Restricts a container's interface on ``docker_gwbridge`` to the replies of its ``ports``.

Docker adds that interface to publish ports. tulle hides its address from applications, but any process can
still bind that address, and would then bypass the checks on tulle's bridge and at egress gateways.

The *guard* is an eBPF program on the interface's host-side veth, out of the container's reach. It passes only
frames that come from the container's own addresses and go to the host. It tags these frames, and the host's
firewall drops tagged packets that open a connection (``firewall.default_gateway``). The program is removed
with the veth, so it needs no daemon.
"""

from collections.abc import Callable
from contextlib import closing
from ipaddress import IPv6Address
from typing import NamedTuple

from tulle.host.bpf import filters
from tulle.host.bpf.filters import Direction
from tulle.host.bpf.loader import BpfObject, maps_of_programs
from tulle.host.bpf.map import Layout, Map, fields, number
from tulle.host.containers import reply_routing
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.interfaces import has_ipv6
from tulle.host.netlink.requests import Rtnl
from tulle.networks.port_ranges import PortRanges


class Guard(NamedTuple):
    """``struct gwbridge_guard``: ``mac`` and the IPv4 ``address`` are the container's."""

    mac: bytes
    bridge_mac: bytes
    address: bytes


_SETTINGS = Layout("gwbridge_guard", number("I", int), fields("6s6s4s", Guard))
"""The program's own map, which has its ``Guard`` at key 0."""


def reconcile(veth: int, wanted: Guard | None, programs: Callable[[], BpfObject]) -> None:
    """Install the ``wanted`` guard on the host-side veth with this index; for None, remove the guard.

    ``programs`` loads the eBPF programs at its first call, and then returns the same object. The calling
    thread is in the host's namespace. Raises OSError.
    """
    attached = filters.attached(veth, Direction.INGRESS)
    with maps_of_programs([attached] if attached else []) as maps:
        actual = Map(maps[_SETTINGS.name].fd, _SETTINGS).get(0) if _SETTINGS.name in maps else None
    # Keep the addresses of the first guard: the container may since have taken another container's.
    if actual is not None and wanted is not None:
        wanted = actual._replace(bridge_mac=wanted.bridge_mac)
    if actual == wanted:
        return
    if wanted is None:
        filters.detach(veth, Direction.INGRESS, filters.HANDLE)
        return
    with closing(programs().map(_SETTINGS)) as settings:
        settings.set(0, wanted)
    filters.attach(veth, Direction.INGRESS, programs().program("tulle_gw_guard"))


def restrict_ipv6_route(inside: Rtnl, index: int, ports: PortRanges) -> None:
    """Keep Docker's IPv6 default route on this interface only for the replies of ``ports``. Raises OSError.

    ``inside`` is a netlink socket in the container, and ``index`` the ifindex of the interface there.

    The route exists if a user has created docker_gwbridge with IPv6. Outbound connections over it would time
    out, because the guard drops them. Without it, they take the tulle network's route, or fail immediately if
    that network has no IPv6.
    """
    listing = netlink.list_routes(netlink.MAIN_TABLE, index, netlink.FAMILY[6])
    for route in inside.dump(listing) if has_ipv6() else ():
        if route.is_default and (gateway := route.gateway):
            inside.send(reply_routing.replies_of_ports(index, IPv6Address(gateway), ports))
            inside.send([netlink.delete_route(route)])  # a separate call, so it is skipped after an error
