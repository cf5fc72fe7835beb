"""Prevents subnet conflicts between hosts.

Docker chooses the subnet of a new network without knowing what other hosts use. So each host advertises the
private subnets that it has routes to. This module reserves the other hosts' subnets here, so that Docker does
not choose them as long as it has others (``networks.docker_subnets``).

A subnet is *reserved* by a *marker*, a route to its last address. Docker avoids every subnet that overlaps a
route, and the marker does no harm, because no machine has that address.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import closing
from functools import partial
from ipaddress import IPv4Network
from itertools import filterfalse

from tulle.core.networks.advertiser import Advertiser
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.concurrency.checks import Check
from tulle.host.netlink import route_conflicts
from tulle.host.netlink.notifications import ROUTES, ROUTING, Notifications
from tulle.host.netlink.own_interfaces import bridge_index
from tulle.host.netlink.requests import KernelRefused
from tulle.host.netlink.reserved_subnets import markers, reserve
from tulle.networks.docker_subnets import to_reserve
from tulle.networks.subnets import private_part
from tulle.node.node import Node
from tulle.problems import Code, Problem, limited

INTERVAL = 30.0
"""Seconds between two checks of this host's routes, if the kernel reports no change."""
PAUSE = 1.0
"""The minimum seconds between two checks."""

_SUBNET_LENGTHS = range(8, 32)
"""The prefix lengths of real subnets. Shorter prefixes are a VPN's halves of the default route."""
_MAX_SHOWN = 5


class HostRoutes:
    """Watches this host's routes, advertises them, and keeps the markers for other hosts' subnets.

    ``reusable``: a live view of the subnets that Docker may choose at the moment. They are not reserved.
    """

    def __init__(
        self,
        node: Node,
        bridge: str,
        advertiser: Advertiser,
        reusable: Collection[IPv4Network] = (),
        on_read: Callable[[list[route_conflicts.HostRoute]], None] = lambda routes: None,
    ) -> None:
        """``on_read`` gets this host's routes, except those over the bridge, each time they were read."""
        self._on_read = on_read
        self._reusable = reusable
        self._node = node
        self._bridge = bridge
        self._advertiser = advertiser
        self._own_routes: frozenset[IPv4Network] = frozenset()
        """The private subnets that this host has routes to, directly or through a router."""
        self._attached: list[route_conflicts.HostRoute] = []
        """The routes without a router: the subnets of this host's own links and bridges."""
        self.problem: str | None = None
        """A warning about a route of this host into the range of the containers."""
        self.is_explained: Callable[[route_conflicts.HostRoute], bool] = lambda route: False
        """Whether a route causes no ``problem``, because a feature expects it or reports it itself."""

    def overlaps(self) -> list[Problem]:
        """A problem for each network that overlaps a subnet of this host.

        That happens if the network's creator did not know of the subnet, for example during a partition.
        """
        networks = self._node.networks.live.values() if self._node.networks is not None else ()
        problems = (
            Problem(
                Code.NETWORKS_OVERLAP,
                f"the network {network.name} ({network.subnet}) overlaps {route.network} on this host's"
                f" {route.device}, so the network's containers may not work here",
                "remove one of them, and create it again with another subnet",
            )
            for network in networks
            for route in self._attached
            if route.network.overlaps(network.range)
        )
        return limited(
            problems,
            _MAX_SHOWN,
            "networks overlap subnets of this host",
            "compare `tulle network ls` with `ip route`",
        )

    def reserve(self) -> None:
        """Reserve the subnets that are used on other hosts."""
        if self._node.networks is None:
            return
        channel = self._node.networks
        tulle_subnets, advertised = channel.subnets, channel.hosts.routes()
        taken = to_reserve(tulle_subnets, advertised, self._own_routes) - set(self._reusable)
        # ``markers`` skips the subnets that overlap ``own``, where a marker could hide an address in use.
        usual_markers = markers(taken, own=self._own_routes)
        # Docker ignores routes through a router, and so could still choose a skipped subnet. If that is the
        # subnet of a tulle network, it gets a marker anyway, unless it overlaps a directly attached subnet.
        network_markers = markers(taken & tulle_subnets, own=(route.network for route in self._attached))
        try:
            reserve(bridge_index(self._bridge), usual_markers | network_markers)  # replaces all markers
        except (UserError, KernelRefused) as error:
            effect = "Docker may choose subnets that other hosts use"
            failures.report("reserved subnets", Code.REPAIR_FAILED, effect, error)
        else:
            failures.resolved("reserved subnets")

    async def watch(self) -> None:
        """Follow the routes of this host forever.

        They are read immediately after each change: Docker may choose a subnet on any host at any moment.
        """
        if self._node.ipam is None:
            return
        update = partial(self._update, self._node.ipam.config.allocation_range)
        check = Check("the list of this host's routes", update, INTERVAL, pace=PAUSE)

        def notified(data: bytes) -> None:
            if route_conflicts.changes_subnet(data):
                check.request()

        missed = check.request  # notifications were lost, so any route may have changed
        with closing(Notifications(ROUTING, ROUTES, notified, missed)):
            await check.run()

    async def _update(self, allocation_range: IPv4Network) -> None:
        """Read the routes, and renew what depends on them: the warning, the advertisement and the markers."""
        routes = await asyncio.to_thread(route_conflicts.host_routes)
        self.problem = route_conflicts.describe_hidden(
            allocation_range, self._bridge, filterfalse(self.is_explained, routes)
        )
        not_over_bridge = [route for route in routes if route.device != self._bridge]
        self._on_read(not_over_bridge)
        self._attached = [
            route
            for route in dict.fromkeys(not_over_bridge)
            if not route.by_router and route.network.prefixlen in _SUBNET_LENGTHS
        ]
        private_subnets = private_part(route.network for route in not_over_bridge)
        if private_subnets != self._own_routes:
            self._own_routes = private_subnets
            self._advertiser.routes_changed(private_subnets)
        self.reserve()
