"""Lets containers reach their host at their network's gateway address, as on Docker's bridges, and reports a
configured gateway that no container has.

On Docker's own networks, the first address of the subnet is the host, and containers reach its services
there. For each such address (``Network.host_address``) with containers on this host, a local route over the
bridge makes it an address of the host. Containers have a permanent neighbour entry for it, so each reaches
its own host. An address gets no local route if the host already has another route to it. The exception is a
route through a router to a network larger than the subnet, such as a VPN's. The routes are removed with the
bridge.
"""

import asyncio
from ipaddress import IPv4Address, IPv4Network

from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.host.concurrency.checks import Check
from tulle.host.netlink import route_conflicts
from tulle.host.netlink.reserved_subnets import set_local_addresses
from tulle.networks.endpoints import Change
from tulle.networks.network import Network
from tulle.problems import Code, Problem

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

    def problems(self) -> list[Problem]:
        return [
            Problem(
                Code.DEFAULT_GATEWAY_MISSING,
                f"containers on the network {network.name} have the default gateway {network.gateway}, but no"
                " container has this address",
                "start the router, or create the network without a gateway, so that each host is the gateway",
            )
            for network in self._endpoints.networks()
            if network.gateway and not network.internal and self._lacks_router(network)
        ]

    def _lacks_router(self, network: Network) -> bool:
        """Whether no container on any host has the network's gateway address.

        Other hosts announce most addresses only with their DNS names, so without DNS the result is False.
        """
        address, names = IPv4Address(network.gateway), self._core.names
        if not names.domain or self._endpoints.with_address(address):
            return False
        return not (self._core.networks.channel.hosts.holder(network, address) or names.last_holder(address))

    def _wanted(self) -> dict[IPv4Address, IPv4Network]:
        """Each address with the subnet of its network."""
        networks = self._endpoints.networks()
        return {
            network.host_address: network.range for network in networks if network.host_address is not None
        }

    async def _reconcile(self) -> float | None:
        self._addresses = self._wanted()
        await asyncio.to_thread(self._apply, self._addresses)
        return INTERVAL if self._addresses else None

    def _apply(self, addresses: dict[IPv4Address, IPv4Network]) -> None:
        bridge = self._core.kernel.bridge
        routes = route_conflicts.host_routes() if addresses else []
        foreign = [route for route in routes if route.device != bridge.name]
        free = {
            address
            for address, subnet in addresses.items()
            if not any(address in route.network and route.hides_part_of(subnet) for route in foreign)
        }
        set_local_addresses(bridge.index, free)
