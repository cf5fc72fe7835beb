"""Which DNS names each container can resolve: the names on its own networks.

The resolver recognizes a container by its source address. This module keeps the view of each local address up
to date, in memory. A change of one endpoint updates only the views of its container.
"""

from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address

from tulle.names.network_answers import NetworkAnswers
from tulle.names.visible import View, Zone
from tulle.networks.endpoints import Change, Endpoint, Endpoints
from tulle.networks.network import Network
from tulle.networks.zones import zone_of
from tulle.node.node import Node


class DnsViews:
    """Tells this host's resolver which networks each local container is on."""

    def __init__(self, node: Node, endpoints: Endpoints) -> None:
        self._node = node
        self._endpoints = endpoints
        self._answers: list[NetworkAnswers] = []
        self._clients: Mapping[IPv4Address, Network] = {}

    def answering(self, answers: NetworkAnswers) -> NetworkAnswers:
        """Update these DNS answers from now on when containers join or leave networks."""
        self._answers.append(answers)
        self.networks_changed()
        return answers

    def changed(self, change: Change) -> None:
        """A container was connected, disconnected or changed."""
        if self._node.networks is None:
            return
        views: dict[IPv4Address, View | None] = {}
        if change.before is not None:
            views.update((address.ip, None) for address in change.before.addresses)
        for endpoint in change.endpoints:
            there = self._endpoints.beside(endpoint.container)
            views |= self._views(there or ([endpoint] if endpoint is change.after else []))
        for answers in self._answers:
            answers.update_views(views)

    def set_clients(self, clients: Mapping[IPv4Address, Network]) -> None:
        """Set the VPN clients that query this host, by address."""
        if clients != self._clients:
            self._clients = clients
            self.networks_changed()

    def networks_changed(self) -> None:
        """Set the subnets of all networks, and the names for all containers."""
        if self._node.networks is None:
            return
        views: dict[IPv4Address, View] = {}
        for address, client_network in self._clients.items():
            zone = Zone(
                zone_of(client_network.name),
                client_network.range,
                frozenset(self._node.networks.foreign_hosts(client_network)),
            )
            views[address] = View(frozenset([zone]), shared=False) if client_network.isolated else View()
        for network in self._endpoints.networks():
            for endpoint in self._endpoints.on(network):
                views |= self._views(self._endpoints.beside(endpoint.container) or [endpoint])
        for answers in self._answers:
            answers.set_views(self._node.networks.subnets, views)

    def _views(self, endpoints: Sequence[Endpoint]) -> dict[IPv4Address, View]:
        """The names for one container, by each of its addresses."""
        assert self._node.networks is not None
        foreign_hosts = self._node.networks.foreign_hosts
        zones = frozenset(
            Zone(
                zone_of(endpoint.network.name),
                endpoint.network.range,
                frozenset(foreign_hosts(endpoint.network)),
            )
            for endpoint in endpoints
            if endpoint.network.isolated
        )
        internal_only = all(endpoint.network.internal for endpoint in endpoints)
        view = View(zones, any(not endpoint.network.isolated for endpoint in endpoints), internal_only)
        return {address.ip: view for endpoint in endpoints for address in endpoint.addresses}
