"""Finds local containers that should use an egress gateway, but whose routes bypass tulle.

It looks up routes in each container's network namespace, and changes nothing: ``status`` reports the result.
"""

from collections.abc import Callable, Sequence

from tulle.core.node.runner import now
from tulle.errors import UserError
from tulle.features.gateways.remedies import add_command
from tulle.host.containers import netns_lookup
from tulle.host.probes.uplinks import mac_towards
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.names.short_names import short_name
from tulle.networks.endpoints import Endpoint, Endpoints
from tulle.problems import Code, Problem
from tulle.resources.channel import Gateway
from tulle.resources.egress import contains
from tulle.text import some_of

PAUSE, PAUSE_FOR_EACH = 2.0, 0.1
"""The pause between two inspections is ``PAUSE`` seconds, plus ``PAUSE_FOR_EACH`` for each endpoint. Polling
is needed because engines change routes without any event.
"""


class EgressBypasses:
    """Asks for each endpoint with a gateway: which of the container's interfaces routes to that subnet?

    If it is another interface, whose network has no gateway for the subnet, the container bypasses the
    gateway. Interfaces are compared by MAC address.
    """

    def __init__(
        self, endpoints: Endpoints, names: Nameserver | None, host_name: Callable[[PeerName], str]
    ) -> None:
        self._endpoints = endpoints
        self._names = names
        self._host_name = host_name
        self._found: dict[tuple[Gateway, str | None], list[Endpoint]] = {}
        """The endpoints that bypass a gateway, by that gateway and by the name of the network that their
        route uses instead. That is "" for the shared network, and None if it is not a tulle network."""
        self._due = 0.0

    async def inspect(self, gateways: Sequence[Gateway]) -> None:
        """Inspect the containers, if it is time. Raises OSError."""
        if gateways and now().mono < self._due:
            return
        found: dict[tuple[Gateway, str | None], list[Endpoint]] = {}
        for endpoint in self._endpoints:
            of_network = [gateway for gateway in gateways if gateway.network == endpoint.network.name]
            macs = await _macs_towards(endpoint, of_network)  # empty if the container does not run
            for gateway, mac in zip(of_network, macs, strict=False):
                uses_other_interface = mac not in ("", endpoint.mac)  # "": there is no route
                if uses_other_interface and mac not in self._macs_with_gateway(gateway, endpoint, gateways):
                    siblings = self._endpoints.beside(endpoint.container)  # all endpoints of this container
                    network = next((sibling.network.name for sibling in siblings if sibling.mac == mac), None)
                    found.setdefault((gateway, network), []).append(endpoint)
        self._found = found
        self._due = now().mono + PAUSE + PAUSE_FOR_EACH * len(self._endpoints)

    def _macs_with_gateway(self, to: Gateway, endpoint: Endpoint, gateways: Sequence[Gateway]) -> set[str]:
        """The MAC addresses of a container's interfaces whose networks have a gateway for ``to.subnet``."""
        networks = {gateway.network for gateway in gateways if contains(gateway.subnet, to.subnet)}
        return {
            sibling.mac
            for sibling in self._endpoints.beside(endpoint.container)
            if sibling.network.name in networks
        }

    def problems(self) -> list[Problem]:
        """A line for each gateway that containers do not use."""
        return [self._problem(gateway, network, found) for (gateway, network), found in self._found.items()]

    def _problem(self, gateway: Gateway, network: str | None, found: Sequence[Endpoint]) -> Problem:
        if network is None:
            route = "another network, as for attached containers and those on a bridge"
            remedy = "Restart them with only tulle networks"
        else:
            route = network or "the shared network"
            hosts = (self._host_name(PeerName(host)) for host in gateway.hosts)
            remedy = f"Give that network the gateway too: `{add_command(gateway, network, hosts)}`"
        senders = some_of(sorted(set(map(self._name, found))))
        facts = f"packets {gateway.traffic} do not use the gateway if they come from {senders}"
        return Problem(Code.GATEWAY_BYPASSED, f"{facts}: their route uses {route}.", remedy)

    def _name(self, endpoint: Endpoint) -> str:
        if self._names is not None:
            for address in endpoint.addresses:
                if name := self._names.directory.reverse(address.ip):
                    return short_name(name, self._names.domain, endpoint.network.name)
        return endpoint.container.shown


async def _macs_towards(endpoint: Endpoint, gateways: Sequence[Gateway]) -> list[str]:
    """For each gateway, the MAC address of the interface by which the container routes to its subnet.

    An entry is "" if there is no route. The list is empty if the container has not started, or has exited.
    """
    if not gateways or not endpoint.container.reference:
        return []
    try:
        return await netns_lookup.run_inside(
            endpoint.container, lambda: [mac_towards(gateway.subnet) for gateway in gateways]
        )
    except UserError as error:
        if not netns_lookup.means_gone(error):
            raise
        return []
