"""Restores a network that another host has just pruned, if a command here still counts on the engine's copy.

After ``compose down`` on one host, the other engines keep their copies for a moment. A ``compose up`` there
finds the network and does not create it. If tulle then removes the copy before Compose has created its first
container, the start would fail with "network not found". So ``ipam_change`` delays starts for a while, and
the network returns for a container that refers to it.
"""

import time
from collections.abc import Iterable
from typing import NamedTuple

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient
from tulle.runtimes.docker.plugin.networks.engine_copies import EngineCopies
from tulle.runtimes.docker.plugin.networks.engine_networks import inspect_network
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords

RESTORE_TIME = 10.0
"""Seconds between Compose's look at a network and the creation of its first container, at most."""


class _Pruned(NamedTuple):
    network: Network
    until: float


class PrunedCopies:
    """The pruned networks of which the engine has had a copy within ``RESTORE_TIME``.

    Callers must hold the lock that excludes other changes of the engine's networks.
    """

    def __init__(
        self, engine: DockerClient, networks: IsolatedNetworks, records: NetworkRecords, copies: EngineCopies
    ) -> None:
        self._engine, self._networks, self._records, self._copies = engine, networks, records, copies
        self.by_name: dict[str, _Pruned] = {}
        """By the name in this engine."""

    def follow(self, removed: Iterable[str]) -> None:
        """``removed``: the IDs of the networks that the cluster has lost, but the engine still has."""
        now = time.monotonic()
        self.by_name = {name: pruned for name, pruned in self.by_name.items() if now < pruned.until}
        for network in filter(None, map(self._networks.channel.live_or_pruned, removed)):
            self.by_name[self._copies.name_of(network)] = _Pruned(network, now + RESTORE_TIME)

    async def restore_needed(self) -> None:
        """Restore the networks for the containers that were created, and may start much later."""
        containers = await self._engine.containers_on(self.by_name) if self.by_name else []
        await self.restore({name for container in containers for name in container.networks})

    async def restore(self, names: set[str]) -> None:
        """Restore a container's networks that were just pruned, in the cluster and the engine."""
        for name in names & self.by_name.keys():
            network, listed = self.by_name[name].network, await inspect_network(self._engine, name)
            record = self._records.find(listed.id) if listed is not None else None
            is_copy = record is not None and record.network_id == network.id
            if listed is None or is_copy:  # otherwise a user has given the name to another network
                self._networks.restore(network.id)
            if listed is None and self._networks.channel.owns_name(network):
                await self._copies.create(network)
            del self.by_name[name]
