"""Checks that the addresses of containers do not overlap other routes of this host.

An overlap would make either the containers or the other network unreachable, so it is checked before anything
is set up. A route *hides* containers if it would capture the packets for them. Routes through tulle's
``bridge`` are always ignored, because they are tulle's own.
"""

import asyncio
import socket
from collections.abc import Callable, Iterable
from functools import cache
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import msgspec

from tulle.errors import UserError
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.encoding import Response
from tulle.host.netlink.notifications import messages
from tulle.host.netlink.requests import LOCAL, UNICAST, Rtnl
from tulle.host.netlink.reserved_subnets import METRIC

_THROUGH_ROUTER = 0  # ``RT_SCOPE_UNIVERSE``
"""The scope of routes through a router."""
_SCOPE = 6
"""The offset of the scope in a message about a route."""


class HostRoute(msgspec.Struct, frozen=True):
    """A network that the host reaches through ``device``. The host's own addresses are routes too.

    ``by_router``: not directly, but through a router.
    """

    network: IPv4Network
    device: str
    by_router: bool = False

    @property
    def is_default(self) -> bool:
        """Whether this is a default route, or one of the two /1 routes with which VPNs override it."""
        return self.network.prefixlen <= 1

    def hides_part_of(self, subnet: IPv4Network) -> bool:
        """Whether this route would capture packets for containers in ``subnet``.

        A route through a router to a larger network is ignored: many companies have one for all private
        addresses, and the kernel prefers the route to the smaller network.
        """
        larger = self.by_router and self.network.prefixlen < subnet.prefixlen
        return not self.is_default and self.network.overlaps(subnet) and not larger


async def check_range(allocation_range: IPv4Network, bridge: str, joins: bool = False) -> None:
    """Raise UserError (409) if the address range overlaps a route of this host.

    A host that ``joins`` an existing cluster cannot choose another range. So it is refused only for a route
    that hides containers, not for every overlap.
    """
    routes = [route for route in await asyncio.to_thread(host_routes) if route.device != bridge]
    if joins:
        routes = [route for route in routes if route.hides_part_of(allocation_range)]
    problem = find_overlap(allocation_range, routes)
    if problem and joins:
        raise UserError(
            f"{problem}; remove or narrow that route. Only a new cluster can have another --ipalloc-range",
            409,
        )
    if problem:
        raise UserError(f"{problem}; choose another range with --ipalloc-range, the same on all hosts", 409)


async def hidden_part(
    allocation_range: IPv4Network, bridge: str, ignores: Callable[[str], bool] = lambda device: False
) -> str | None:
    """Describe a route that would hide containers in this range, for an error message; None if there is none.

    ``ignores`` selects, by name, further devices whose routes are ignored.
    """
    routes = [route for route in await asyncio.to_thread(host_routes) if not ignores(route.device)]
    hiding = (route for route in routes if route.device != bridge and route.hides_part_of(allocation_range))
    return find_overlap(allocation_range, hiding)


def describe_hidden(allocation_range: IPv4Network, bridge: str, routes: Iterable[HostRoute]) -> str | None:
    """A warning if one of these routes hides containers in the range; otherwise None."""
    others = (route for route in routes if route.device != bridge and route.hides_part_of(allocation_range))
    problem = find_overlap(allocation_range, others)
    return f"{problem}: containers and that network do not reach each other" if problem else None


async def check_subnet(subnet: IPv4Network, bridge: str) -> None:
    """Raise UserError (409) if a route of this host would hide the containers in a new network's subnet."""
    for route in await asyncio.to_thread(host_routes):
        if route.device != bridge and route.hides_part_of(subnet):
            raise UserError(
                f"{subnet} cannot be the subnet of a network: this host reaches {route.network} through"
                f" {route.device}; choose another one, or leave --subnet out",
                409,
            )


async def check_exposed(address: IPv4Interface, bridge: str, peers: Iterable[str]) -> None:
    """Raise UserError (409) if adding ``address`` to ``bridge`` would make other networks or hosts
    unreachable.

    ``peers`` are the addresses that must stay reachable: of other hosts and of DNS servers.
    """
    routes = await asyncio.to_thread(host_routes)
    for route in routes:
        if route.device != bridge and not route.is_default and route.network.overlaps(address.network):
            raise UserError(
                f"{address} cannot be exposed: this host reaches {route.network} through {route.device};"
                " choose an address of the containers' range, or none",
                409,
            )
    for peer in peers:
        if _inside(peer, address.network):
            raise UserError(f"{address} cannot be exposed: this host would no longer reach {peer}", 409)


def find_overlap(allocation_range: IPv4Network, routes: Iterable[HostRoute]) -> str | None:
    """Describe the first route that overlaps the range; None if there is none. Default routes are ignored."""
    for route in routes:
        if not route.is_default and route.network.overlaps(allocation_range):
            return (
                f"the range {allocation_range} for containers overlaps {route.network}, which this host"
                f" reaches through {route.device}"
            )
    return None


def _inside(address: str, subnet: IPv4Network) -> bool:
    try:
        return IPv4Address(address) in subnet
    except ValueError:
        return False  # IPv6, or nothing that a resolver would use


def host_routes() -> list[HostRoute]:
    """All IPv4 unicast routes, including the host's own addresses, but not those that tulle adds."""
    with Rtnl() as rtnl:
        routes = rtnl.dump(netlink.list_routes())
    name_of = cache(_name)
    return [
        HostRoute(route.ipv4_network, name_of(index), by_router=route.scope == _THROUGH_ROUTER)
        for route in routes
        if route.type in (UNICAST, LOCAL) and route.metric != METRIC  # tulle's routes have that metric
        for index in filter(None, (route.link, *route.next_hops))  # its interface, or a multipath route's
    ]


def changes_subnet(data: bytes) -> bool:
    """Whether a notification is about a directly connected route, such as a new interface's route.

    Two frequent kinds do not count: routes through a router, which a routing protocol changes often, and
    tulle's own new routes, of which there is one for each container.
    """
    return any(
        body[_SCOPE] != _THROUGH_ROUTER and not _adds_own_route(kind, body) for kind, body in messages(data)
    )


def _adds_own_route(kind: int, body: bytes) -> bool:
    return kind == netlink.NEWROUTE and Response(kind, body).get_attr("RTA_PRIORITY") == METRIC


def _name(index: int) -> str:
    try:
        return socket.if_indextoname(index)
    except OSError:
        return f"interface {index}"
