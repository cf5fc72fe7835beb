"""Lets containers reach their host at their network's gateway address, as on Docker's bridges.

On Docker's own networks, the first address of the subnet is the host, and containers reach the host's
services there. tulle imitates that on each host that has containers on the network: a local route over the
bridge makes that address (``Network.host_address``) an address of the host. Containers have a permanent
neighbour entry for it, so each reaches its own host. The routes are removed with the bridge.

If another interface has a route to the address, it may belong to a machine on the LAN, and gets no local
route. A route via a router does not prevent the local route if it is broader than the network's subnet, like
a VPN's 172.16.0.0/12.
"""

import asyncio
from ipaddress import IPv4Address, IPv4Network

from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.host.concurrency.checks import Check
from tulle.host.netlink import route_conflicts
from tulle.host.netlink.reserved_subnets import set_local_addresses
from tulle.networks.endpoints import Change

INTERVAL = 5.0
"""Seconds between two comparisons while there are such addresses, because other processes may change
routes."""


class GatewayAddresses(Feature):
    def __init__(self, core: Core) -> None:
        self._core = core
        self._endpoints = core.kernel.veths.endpoints
        self._addresses: dict[IPv4Address, IPv4Network] = {}
        self._check = Check("the list of gateway addresses", self._reconcile)

    async def start(self) -> None:
        self._core.runner.spawn(self._check.run())

    def endpoint_changed(self, change: Change) -> None:
        if self._wanted() != self._addresses:
            self._check.request()

    def _wanted(self) -> dict[IPv4Address, IPv4Network]:
        """Each address with the subnet of its network."""
        networks = self._endpoints.networks()
        return {
            network.host_address: network.range for network in networks if network.host_address is not None
        }

    async def _reconcile(self) -> float | None:
        """Returns the seconds until the ``Check`` runs this again; None: only on request."""
        self._addresses = self._wanted()
        await asyncio.to_thread(self._apply, self._addresses)
        return INTERVAL if self._addresses else None

    def _apply(self, addresses: dict[IPv4Address, IPv4Network]) -> None:
        """Set the local routes, except for addresses that another interface's route covers. Blocking."""
        bridge = self._core.kernel.bridge
        routes = route_conflicts.host_routes() if addresses else []
        foreign = [route for route in routes if route.device != bridge.name]
        # ``hides_part_of`` ignores default routes, and the broader routes via a router.
        free = {
            address
            for address, subnet in addresses.items()
            if not any(address in route.network and route.hides_part_of(subnet) for route in foreign)
        }
        set_local_addresses(bridge.index, free)
