"""Gossips what other hosts must know about this host's use of isolated networks: its containers' addresses,
its routes and its Compose projects' names. See ``networks.host_advertisements``.

The advertisement is a set of *facts*. They are grouped by their source, such as one veth, so that each source
replaces only its own facts. ``uses_network`` and the functions ``has_...`` are not tests: each builds a fact.

Docker's IPAM driver holds an address that a user or Docker chose on an isolated network under the ident
``HOLDER@NETWORK-ID`` (the separator is ``ON``). So it can be advertised even while its container is stopped.
"""

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Interface, IPv4Network

from tulle.core.ipam.addresses import Addresses
from tulle.core.networks.addresses import ON, NetworkAddresses
from tulle.core.node.runner import NodeRunner
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.networks.endpoints import Change, Endpoint
from tulle.networks.host_advertisements import (
    Fact,
    has_ipv6_beside,
    has_isolated_address,
    has_route,
    has_shared_address,
    uses_network,
)
from tulle.networks.network import Network


class Advertiser:
    """Turns changes of endpoints, addresses and routes into facts. Without IPAM, it advertises nothing."""

    def __init__(self, runner: NodeRunner, addresses: Addresses, on_networks: NetworkAddresses) -> None:
        """``on_networks``: the addresses on isolated networks."""
        self._runner = runner
        self._addresses = addresses
        self._on_networks = on_networks
        addresses.listeners.append(self.held_changed)

    def start(self) -> None:
        """Advertise the addresses held for stopped containers and the host."""
        for ident in self._addresses.held():
            if ident == EXPOSED_HOST or ON in ident:
                self.held_changed(ident)

    def changed(self, change: Change) -> None:
        """A container was connected, disconnected or changed."""
        before, after = change.before, change.after
        if after is not None:
            self._advertise(after.veth, after.network, self._facts(after))
        elif before is not None:
            self._advertise(before.veth, before.network, ())

    def held_changed(self, ident: str) -> None:
        """The addresses of a stopped container, or of the host itself (``EXPOSED_HOST``), have changed."""
        networks, held = self._runner.node.networks, self._addresses.held_by(ident)
        if ident == EXPOSED_HOST:
            self._advertise(ident, None, map(has_shared_address, held))
        elif ON in ident and networks is not None:
            _, _, network_id = ident.rpartition(ON)
            network = networks.live.get(network_id)
            self._advertise(ident, None, self._chosen(network, held) if network is not None else ())

    def routes_changed(self, routes: Iterable[IPv4Network]) -> None:
        """Advertise the private subnets to which this host has routes."""
        self._advertise("routes", None, map(has_route, routes))

    def project_changed(self, container_id: str, facts: Iterable[Fact]) -> None:
        """The names that a container gives its Compose project may have changed."""
        self._advertise(f"project of {container_id}", None, facts)

    def _advertise(self, source: str, used: Network | None, facts: Iterable[Fact]) -> None:
        """Replace the facts of a source, and gossip any change.

        ``used``: the network of an endpoint, which is recreated if another host has removed it. None for
        other sources.
        """
        networks = self._runner.node.networks
        if networks is None:  # no IPAM
            return
        has_changed = networks.advertise(source, used, facts)
        if has_changed:
            self._runner.pump_soon()

    def _facts(self, endpoint: Endpoint) -> Iterator[Fact]:
        """What other hosts must know of a container."""
        if endpoint.ipv6:  # beside each IPv4 address, it has the IPv6 address that is derived from it
            yield from (has_ipv6_beside(address.ip) for address in endpoint.addresses)
        if endpoint.network.isolated:
            yield uses_network(endpoint.network)
            yield from self._chosen(endpoint.network, endpoint.addresses)
        else:
            yield from map(has_shared_address, endpoint.addresses)

    def _chosen(self, network: Network, addresses: Iterable[IPv4Interface]) -> Iterator[Fact]:
        """The facts for the addresses that a user or Docker chose on an isolated network, and that other
        hosts could allocate too, because IPAM does not reserve them for this host.
        """
        for address in self._on_networks.outside_of_ring(network, addresses):
            yield has_isolated_address(network.id, address)
