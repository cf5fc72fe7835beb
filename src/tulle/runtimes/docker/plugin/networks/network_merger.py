"""Merges equal networks that were created on both sides of a partition, and have kept their Docker IDs.

One of them loses its name. Docker replaces no network with running containers, so these are disconnected,
and ``container_repair`` connects them to the replacement. Only fixed addresses stay the same.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from ipaddress import IPv4Address

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.networks.definitions import are_twins
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.networks.network_problems import unusable_network
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord
from tulle.runtimes.docker.plugin.networks.network_status import NetworkStatus

log = logging.getLogger(__name__)

Disconnect = Callable[[str, str], Awaitable[None]]
"""Takes a container ID and a network name: see ``ContainerRepair.disconnect_for_replacement``."""


class NetworkMerger:
    def __init__(self, engine: DockerClient, networks: IsolatedNetworks, disconnect: Disconnect) -> None:
        self._engine, self._networks, self._disconnect = engine, networks, disconnect
        self.vacated: set[str] = set()
        """The Docker IDs of the copies that the current pass empties. No container may join them."""
        self._tried: set[str] = set()
        """A copy is emptied only once, so a refused removal does not interrupt its containers again."""

    async def vacate(
        self, records: Mapping[str, NetworkRecord], listed: Mapping[str, ListedNetwork], status: NetworkStatus
    ) -> None:
        """Disconnect the containers of the copies that must yield. Both mappings are by Docker ID."""
        self.vacated = set()
        self._tried.intersection_update(records)
        for ident, record in records.items():
            if ident not in self._tried and (winner := self._winning_twin(record)) is not None:
                vacate = partial(self._vacate, listed[ident], winner)
                await status.attempt(ident, vacate, partial(unusable_network, listed[ident].name))

    def _winning_twin(self, record: NetworkRecord) -> Network | None:
        channel = self._networks.channel
        network = channel.live.get(record.network_id)
        if network is None or channel.owns_name(network) or not self._networks.used(network.id):
            return None
        winner = channel.find(network.name)
        return winner if winner and are_twins(network, winner) and channel.hosts.users(winner) else None

    async def _vacate(self, copy: ListedNetwork, winner: Network) -> None:
        """If a container needs the copy's ID or an unavailable address, all stay: a reported split."""
        members = [summary for summary in await self._engine.containers() if copy.name in summary.networks]
        modes = {summary.host_config.network_mode for summary in members} - {copy.name, ""}
        fixed = filter(None, (summary.networks[copy.name].fixed_address for summary in members))
        taken = self._networks.channel.hosts.held_elsewhere(winner)
        lower_half = next(winner.range.subnets())  # hosts do not advertise what tulle allocates above
        are_free = all(ip in lower_half and ip not in taken for ip in map(IPv4Address, fixed))
        if not are_free or copy.id.startswith(tuple(modes)):
            return
        log.info("the network %s was created twice, so its containers here move to the other", copy.name)
        self.vacated.add(copy.id)
        for summary in members:
            if summary.alive:
                await self._disconnect(summary.id, copy.name)
                self._tried.add(copy.id)
