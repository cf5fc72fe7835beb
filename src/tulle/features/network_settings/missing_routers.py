"""Reports networks that expect a router container as their default gateway, if no container has
its address."""

from ipaddress import IPv4Address

from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.networks.network import Network
from tulle.problems import Code, Problem


class MissingRouters(Feature):
    def __init__(self, core: Core) -> None:
        self._core = core
        self._endpoints = core.kernel.veths.endpoints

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

        False if DNS is off, because this host learns most addresses of other hosts only through their DNS
        names.
        """
        address, names = IPv4Address(network.gateway), self._core.names
        if not names.domain or self._endpoints.with_address(address):
            return False
        return not (self._core.networks.channel.hosts.holder(network, address) or names.last_holder(address))
