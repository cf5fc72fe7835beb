"""Gives a network that a user has created tulle's IPAM driver, before its first container starts.

Docker's own IPAM driver gives the lowest free address to any container, so services would swap addresses when
they restart. But a network cannot be changed, only replaced, and for a moment it does not exist. So tulle
replaces it only while the command that needs it is waiting:

- When Compose creates a network, its next step is to create a container, which ``creation_delay`` holds up.
- After ``docker network create``, any command can follow. So that network stays, with its ID, until a
  container starts on it, which ``start_delay`` holds up. It also stays if a container refers to it by that
  ID.
- Some versions of Compose create containers that refer to such a network by its ID. Where such a version may
  be installed, the network therefore stays only until Compose runs, which ``compose_delay`` holds up.

``id_keeping`` decides which networks keep Docker's IPAM driver. ``copy_planner`` decides when to replace a
network whose containers have already run. Starts are also delayed for ``pruned_copies``.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.host.system import file_leases
from tulle.networks.definitions import compose_project
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient, Info, Summary
from tulle.runtimes.docker.plugin.networks.compose_delay import ComposeDelay
from tulle.runtimes.docker.plugin.networks.engine_networks import (
    ListedNetwork,
    id_references,
    list_networks,
    networks_of,
)
from tulle.runtimes.docker.plugin.networks.id_keeping import keeps_dockers_ipam
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords
from tulle.runtimes.docker.plugin.networks.pruned_copies import PrunedCopies
from tulle.runtimes.docker.plugin.networks.start_delay import StartDelay


class IpamChange:
    """Tracks the networks that wait for tulle's IPAM driver, and replaces each before its first use.

    ``replace`` replaces a Docker network by a copy of the cluster's network. It runs under ``lock``, which
    excludes other changes of the engine's networks. Callers of ``prepare`` and ``follow`` must hold that
    lock.

    When a user creates a network, ``prepare`` begins the delays, and ``follow`` then adds the network. A
    delayed command calls ``_before_start`` or ``_before_compose``, and continues when that call returns.

    A network appears in three forms: ``listed`` is Docker's network as the Engine API lists it, ``record`` is
    what the driver stores under the same Docker ID, and ``network`` is the cluster's network, whose ID is
    ``record.network_id``.
    """

    def __init__(
        self,
        engine: DockerClient,
        networks: IsolatedNetworks,
        records: NetworkRecords,
        lock: asyncio.Lock,
        replace: Callable[[ListedNetwork, Network], Awaitable[None]],
        pruned: PrunedCopies,
    ) -> None:
        self._engine, self._networks, self._records = engine, networks, records
        self._lock, self._replace, self._pruned = lock, replace, pruned
        self._starts, self._compose = StartDelay(self._before_start), ComposeDelay(self._before_compose)
        self._unused: dict[str, ListedNetwork] = {}
        """The networks that wait for their first container, by Docker ID."""
        self._is_creating = False
        """True from ``prepare`` to ``follow``: a user is creating a network, whose name is not known yet."""
        self._is_stopping = False

    async def prepare(self, engine: Info) -> Sequence[Summary]:
        """Begin the delays, before Docker finishes a user's network and the user can run the next command.

        Returns the stopped containers, which may be connected to a network of that name.
        """
        stopped = [each for each in await self._engine.startable_containers() if each.state != "restarting"]
        self._begin_delays(engine, (container.id for container in stopped))
        self._is_creating = True
        return stopped

    def is_due_now(self, listed: ListedNetwork, stopped: Sequence[Summary]) -> bool:
        """Whether to replace a new network immediately, because Compose must create a container before it
        uses the network. If the project has ``stopped`` containers, Compose may only connect and start
        them."""
        project = compose_project(listed.labels)
        if not project or any(compose_project(container.labels) == project for container in stopped):
            return False
        return self._can_change(listed)

    def follow(self, engine: Info, networks: Iterable[ListedNetwork]) -> None:
        """Add those of these networks that can get tulle's IPAM driver, and drop the networks that no longer
        can. The delays last as long as any network remains."""
        self._is_creating = False
        known = self._unused | {listed.id: listed for listed in networks}
        self._unused = {ident: listed for ident, listed in known.items() if self._can_change(listed)}
        if self._unused:
            self._begin_delays(engine)
        elif self._pruned.by_name and not self._is_stopping:
            self._compose.end()
            self._delay_starts(engine)
        else:
            self._end_delays()

    def engine_started(self, engine: Info) -> None:
        if self._unused:
            self._begin_delays(engine)

    def engine_exited(self) -> None:
        """End the delays, because a starting engine starts its containers before its API responds."""
        self._end_delays()

    async def stop(self) -> None:
        """Finish a replacement in progress, for which Docker needs the driver, and begin no other."""
        self._is_stopping = True
        async with self._lock:
            self._end_delays()
        await self._starts.stop()
        await self._compose.stop()

    def _begin_delays(self, engine: Info, stopped: Iterable[str] = ()) -> None:
        self._delay_starts(engine, stopped)
        self._compose.begin(engine)

    def _delay_starts(self, engine: Info, stopped: Iterable[str] = ()) -> None:
        asyncio.get_running_loop().add_signal_handler(file_leases.SIGNAL, self._serve_waiting)
        self._starts.begin(engine, stopped)

    def _end_delays(self) -> None:
        self._starts.end()
        self._compose.end()

    def _serve_waiting(self) -> None:
        """Both delays use file leases. The kernel's signal does not say at which lease a process waits."""
        self._starts.serve_waiting()
        self._compose.serve_waiting()

    def _can_change(self, listed: ListedNetwork) -> bool:
        """Whether a network should get tulle's IPAM driver, and has no running container."""
        record = self._records.find(listed.id)
        if self._is_stopping or record is None or record.own_ipam:  # ``own_ipam``: it has tulle's already
            return False
        network = self._networks.channel.live.get(record.network_id)
        if network is None or keeps_dockers_ipam(listed, network):
            return False
        # ``used`` is about the cluster's network. It is also true for a new Docker network whose predecessor
        # has just been removed, so a container must have joined this Docker network too.
        has_running_container = record.ident in self._records.joined and self._networks.used(network.id)
        return not has_running_container

    async def _before_start(self, container_id: str) -> None:
        """Replace the waiting networks of a container that is about to start, and restore its pruned ones.

        While ``_is_creating``, the new network is not in ``_unused`` yet, and may be one of them.
        """
        if not (self._unused or self._is_creating or self._pruned.by_name):
            return
        names = {
            name for each in await self._engine.containers_among([container_id]) for name in each.networks
        }
        waiting = {listed.name for listed in self._unused.values()}.union(self._pruned.by_name)
        if not self._is_creating and names.isdisjoint(waiting):
            return
        async with self._lock:  # also keeps this container waiting while another causes a replacement
            await self._pruned.restore(names)
            await self._replace_if_free([each for each in self._unused.values() if each.name in names])

    async def _before_compose(self) -> None:
        """Which networks the command will use is unknown, so this replaces all of them."""
        async with self._lock:
            await self._replace_if_free(self._unused.values())

    async def _replace_if_free(self, networks: Iterable[ListedNetwork]) -> None:
        wanted = list(filter(self._can_change, networks))
        if not wanted:
            return
        all_names = {network.name for network in await list_networks(self._engine)}
        containers = await self._engine.containers()
        for listed in wanted:
            if self._can_change(listed) and self._is_free(listed, containers, all_names):
                network_id = self._records.get(listed.id).network_id
                await self._replace(listed, self._networks.channel.live[network_id])

    def _is_free(self, listed: ListedNetwork, containers: Sequence[Summary], all_names: set[str]) -> bool:
        """Whether no container has the network's ID, and none can start on it during the replacement.

        ``all_names`` are the names of the engine's networks. Any other reference to a network is an ID, or a
        prefix of one.
        """
        if listed.id.startswith(tuple(id_references(containers, all_names))):
            return False  # a container was created with its ID
        if any(listed.name in each.networks and not self._starts.holds(each.id) for each in containers):
            return False  # the start of one of its containers is not delayed
        return listed.id not in networks_of(containers)  # no container has run on it
