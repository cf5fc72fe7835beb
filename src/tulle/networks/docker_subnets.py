"""Keeps the cluster from using up the 31 subnets that Docker chooses from by default.

Docker chooses the subnet of a new network before it calls the driver (``Controller.NewNetwork`` in moby 28's
libnetwork, from ``localScopeDefaultNetworks``). If any host uses a subnet, all hosts reserve it, which
keeps their engines from choosing it. So the whole cluster shares Docker's 15 large subnets (/16) and 16 small
subnets (/20).

When at most 16 subnets are free, they are *scarce*. tulle then leaves the small subnets to the hosts' own
bridge networks: it stops reserving them, so bridges on different hosts may have the same subnet. If Docker
chooses a small subnet for a tulle network, tulle creates the network again with another subnet.

Creating it again changes the network's Docker ID, which some tools keep, so it is done only when subnets are
scarce.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Set
from ipaddress import IPv4Network

_SMALL_RANGE = IPv4Network("192.168.0.0/16")
_SMALL = tuple(_SMALL_RANGE.subnets(new_prefix=20))

DOCKER = (*(IPv4Network(f"172.{second}.0.0/16") for second in range(17, 32)), *_SMALL)
"""The subnets that Docker chooses from, unless it is configured otherwise."""
_FIRSTS = [int(subnet.network_address) for subnet in DOCKER]
_LASTS = [int(subnet.broadcast_address) for subnet in DOCKER]

MIN_FREE = 2
"""If Docker would have fewer free subnets than this, a host stops reserving the routes of other hosts. One of
the two subnets is a spare, for the time until a new route is noticed.
"""

MAX_HELD = len(DOCKER) - MIN_FREE - 3
"""If tulle networks hold more of Docker's subnets than this, creating a network may fail. The 3 are for
``docker0``, ``docker_gwbridge`` and a LAN. Networks with subnets that users chose can reach this limit.
"""

GWBRIDGE = "docker_gwbridge"
"""The network and the bridge through which Docker publishes the ports of containers on tulle networks."""
GWBRIDGE_SUBNETS = IPv4Network("172.16.212.0/22"), IPv4Network("10.213.212.0/22")
"""The candidates for the subnet of ``GWBRIDGE``. They are outside of ``DOCKER``, rarely chosen, and large
enough for the 1,023 ports of a bridge. They are private because servers and firewalls expect Docker's proxy
at a private address, often in 172.16.0.0/12.
"""


def gwbridge_subnet(taken: Iterable[IPv4Network]) -> IPv4Network | None:
    """The subnet for a new ``GWBRIDGE``. Default routes, and the /1 routes of VPNs, are ignored."""
    subnets = [subnet for subnet in taken if subnet.prefixlen > 1]
    return next((free for free in GWBRIDGE_SUBNETS if not any(map(free.overlaps, subnets))), None)


def overlapped(taken: Iterable[IPv4Network]) -> set[IPv4Network]:
    """Docker's subnets that overlap any of these, except default routes. ``taken`` can be very long."""
    positions: set[int] = set()
    for subnet in taken:
        first, last = int(subnet.network_address), int(subnet.broadcast_address)
        is_below_dockers, is_default_route = last < _FIRSTS[0], subnet.prefixlen == 0
        if not (is_below_dockers or is_default_route):
            # Docker's subnets that end at or after ``first``, and begin at or before ``last``.
            positions.update(range(bisect_left(_LASTS, first), bisect_right(_FIRSTS, last)))
    return {DOCKER[position] for position in positions}


def count_free(taken: Iterable[IPv4Network]) -> int:
    """How many of Docker's subnets overlap none of these."""
    return len(DOCKER) - len(overlapped(taken))


def is_left_to_hosts(subnet: IPv4Network, taken: Iterable[IPv4Network]) -> bool:
    """Whether this is a small subnet and subnets are scarce, so that a tulle network must not keep it.

    ``taken``: the subnets in use on any host.
    """
    return subnet in _SMALL and _are_scarce(taken)


def may_borrow(subnet: IPv4Network, taken: Set[IPv4Network], routes_elsewhere: Set[IPv4Network]) -> bool:
    """Whether a network that must keep its Docker ID may have a subnet that ``is_left_to_hosts``.

    No host can use that subnet for a bridge afterwards. So more than 8 subnets must be free, and no other
    host may have a route to it.
    """
    return count_free(taken) > len(_SMALL) // 2 and not any(map(subnet.overlaps, routes_elsewhere))


def to_reserve(
    networks: Set[IPv4Network], routes: Set[IPv4Network], own_routes: Set[IPv4Network]
) -> Set[IPv4Network]:
    """The subnets that Docker on this host should avoid.

    ``networks``: the subnets of tulle networks. ``routes``: the routes of all hosts. ``own_routes``: the
    routes of this host.
    """
    if not _are_scarce(networks | routes):
        return networks | routes
    # Leave the small subnets to each host. If Docker would still have too few, reserve no routes at all.
    reserved = networks | {route for route in routes if not route.subnet_of(_SMALL_RANGE)}
    return reserved if count_free(reserved | own_routes) >= MIN_FREE else networks


def _are_scarce(taken: Iterable[IPv4Network]) -> bool:
    return count_free(taken) <= len(_SMALL)
