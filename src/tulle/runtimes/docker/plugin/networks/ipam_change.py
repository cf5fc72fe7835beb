"""Gives a network that a user has created tulle's IPAM driver, before its first container starts.

Docker's own IPAM driver gives the lowest free address to any container, so services would swap addresses when
they restart. But a network cannot be changed, only replaced, and for a moment it does not exist. So tulle
replaces it only while the command that needs it is waiting:

- Compose's next step after a new network is to create a container, which ``creation_delay`` holds up.
- After ``docker network create``, any command can follow. That network stays, with its ID, until a container
  starts on it, which ``start_delay`` holds up. It also stays if a container refers to it by that ID.

``id_keeping`` has the networks that keep Docker's IPAM driver. ``copy_planner`` decides on networks whose
containers have already run.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.networks.definitions import compose_project
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient, Info, Summary
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork, list_networks, networks_of
from tulle.runtimes.docker.plugin.networks.id_keeping import keeps_dockers_ipam
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords
from tulle.runtimes.docker.plugin.networks.start_delay import StartDelay


class IpamChange:
    """``replace`` replaces a Docker network by a copy of the cluster's network. It needs ``lock``, and so
    do ``prepare`` and ``follow``."""

    def __init__(
        self,
        engine: DockerClient,
        networks: IsolatedNetworks,
        records: NetworkRecords,
        lock: asyncio.Lock,
        replace: Callable[[ListedNetwork, Network], Awaitable[None]],
    ) -> None:
        self._engine, self._networks, self._records = engine, networks, records
        self._lock, self._replace = lock, replace
        self._starts = StartDelay(self._before_start)
        self._unused: dict[str, ListedNetwork] = {}
        """The networks that wait for their first container, by Docker ID."""
        self._is_prepared = False  # for a network whose name is not known yet
        self._is_stopping = False

    async def prepare(self, engine: Info) -> Sequence[Summary]:
        """Call this before Docker finishes a user's network. Returns the stopped containers, which may be
        connected to it."""
        stopped = [each for each in await self._engine.startable_containers() if each.state != "restarting"]
        self._starts.begin(engine, (container.id for container in stopped))
        self._is_prepared = True
        return stopped

    def is_due_now(self, listed: ListedNetwork, stopped: Sequence[Summary]) -> bool:
        """Whether Compose must create a container before it uses this new network. It would only connect and
        start the project's ``stopped`` containers."""
        project = compose_project(listed.labels)
        if not project or any(compose_project(container.labels) == project for container in stopped):
            return False
        return self._can_change(listed)

    def follow(self, engine: Info, networks: Iterable[ListedNetwork]) -> None:
        """Wait for the first container of these networks too, as far as they can change."""
        self._is_prepared = False
        known = self._unused | {listed.id: listed for listed in networks}
        self._unused = {ident: listed for ident, listed in known.items() if self._can_change(listed)}
        if self._unused:
            self._starts.begin(engine)
        else:
            self._starts.end()

    def engine_started(self, engine: Info) -> None:
        if self._unused:
            self._starts.begin(engine)

    def engine_exited(self) -> None:
        """A starting engine does not respond, so its containers must not wait."""
        self._starts.end()

    async def stop(self) -> None:
        """Finish a replacement, which needs the driver, and begin no other."""
        self._is_stopping = True
        async with self._lock:
            self._starts.end()
        await self._starts.stop()

    def _can_change(self, listed: ListedNetwork) -> bool:
        record = self._records.find(listed.id)
        if self._is_stopping or record is None or record.own_ipam:
            return False
        network = self._networks.channel.live.get(record.network_id)
        if network is None or keeps_dockers_ipam(listed, network):
            return False
        # ``used`` alone would also be true for a new network whose predecessor has just been removed.
        return not (record.ident in self._records.joined and self._networks.used(network.id))

    async def _before_start(self, container_id: str) -> None:
        if not (self._unused or self._is_prepared):
            return
        names = {
            name for each in await self._engine.containers_among([container_id]) for name in each.networks
        }
        if not self._is_prepared and all(listed.name not in names for listed in self._unused.values()):
            return
        async with self._lock:  # also keeps this container waiting while another causes a replacement
            wanted = [each for each in self._unused.values() if each.name in names and self._can_change(each)]
            if not wanted:
                return
            all_names = {network.name for network in await list_networks(self._engine)}
            containers = await self._engine.containers()
            for listed in wanted:
                if self._can_change(listed) and self._is_free(listed, containers, all_names):
                    network_id = self._records.get(listed.id).network_id
                    await self._replace(listed, self._networks.channel.live[network_id])

    def _is_free(self, listed: ListedNetwork, containers: Sequence[Summary], all_names: set[str]) -> bool:
        """Whether no container has the network's ID, or can start on it during the replacement."""
        for container in containers:
            references = {container.host_config.network_mode, *container.networks} - {"", *all_names}
            if any(map(listed.id.startswith, references)):
                return False
            if listed.name in container.networks and not self._starts.holds(container.id):
                return False
        return listed.id not in networks_of(containers)
