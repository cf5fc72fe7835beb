"""Reserves subnets with routes, so that Docker does not choose them for its own networks on this host.

Docker takes the first of its default subnets that overlaps none of the host's routes with link scope
(``InferReservedNetworks`` in moby 28's libnetwork/netutils; ``CheckRouteOverlaps`` in 26). So tulle reserves
one of these subnets with a route to its last address, the *marker*. No host has that broadcast address, so
the route affects no packet.

The same functions also write routes to the local table. These make the gateway addresses of container
networks the host's own addresses. All routes point to the bridge (``bridge`` is its index), and are removed
with it.
"""

import errno
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network
from typing import Any

from tulle.host.netlink import requests as netlink
from tulle.host.netlink.requests import Request, Rtnl
from tulle.networks.docker_subnets import overlapped

METRIC = 6783
"""The metric by which tulle recognizes these routes."""


def markers(taken: Iterable[IPv4Network], own: Iterable[IPv4Network]) -> set[IPv4Address]:
    """The marker of each of Docker's default subnets that overlaps one of the ``taken`` subnets.

    ``own`` are this host's routes. A default subnet that overlaps one of them gets no marker, because the
    marker's route could hide an address that the host uses.
    """
    return {subnet.broadcast_address for subnet in overlapped(taken) - overlapped(own)}


def reserve(bridge: int, addresses: set[IPv4Address]) -> None:
    """Add routes for exactly these ``markers``, and remove other markers' routes. Raises KernelRefused."""
    set_routes(bridge, netlink.MAIN_TABLE, addresses)


def set_local_addresses(bridge: int, addresses: set[IPv4Address]) -> None:
    """Let the host answer at exactly these addresses of container networks. Raises KernelRefused."""
    set_routes(bridge, netlink.LOCAL_TABLE, addresses)


def local_addresses() -> set[IPv4Network]:
    """The addresses that ``set_local_addresses`` has set, as /32 networks. Blocking. Raises OSError."""
    with Rtnl() as rtnl:
        routes = rtnl.dump(netlink.list_routes(netlink.LOCAL_TABLE))
    return {IPv4Network(route.destination) for route in routes if route.metric == METRIC}


def set_routes(bridge: int, table: int, wanted: set[IPv4Address]) -> None:
    """Route exactly these single addresses to the bridge, in one table. Raises KernelRefused."""
    with Rtnl() as rtnl:
        present = {
            IPv4Address(route.destination)
            for route in rtnl.dump(netlink.list_routes(table))
            if route.link == bridge and route.metric == METRIC
        }
    change_routes(bridge, table, wanted - present, present - wanted)


def change_routes(bridge: int, table: int, added: set[IPv4Address], removed: set[IPv4Address]) -> None:
    """Add and remove the routes of single addresses. Unlike ``set_routes``, it does not read the table."""
    requests = [_route_request(netlink.NEWROUTE, bridge, table, address) for address in sorted(added)]
    requests += [_route_request(netlink.DELROUTE, bridge, table, address) for address in sorted(removed)]
    with Rtnl() as rtnl:
        rtnl.send(requests)


def _route_request(kind: int, bridge: int, table: int, address: IPv4Address) -> Request:
    route = netlink.on_link_route(bridge, IPv4Network(address), table=table)
    attributes: list[tuple[str, Any]] = [*route.attributes, ("RTA_PRIORITY", METRIC)]
    flags = route.flags if kind == netlink.NEWROUTE else 0
    fields = {**route.fields, "scope": netlink.SCOPE_HOST} if table == netlink.LOCAL_TABLE else route.fields
    already_done = frozenset({errno.ESRCH, errno.EEXIST})
    return Request(kind, flags, fields, attributes, already_done)
