"""Gathers the facts from which the pure ``network_plan`` decides which copies an engine gets or loses.

Each copy gets a ``State``. The plan keeps a ``CURRENT`` copy, removes an ``OUTDATED`` one, and keeps a
``MISNAMED`` one only for its containers. In three states, further facts decide whether the copy stays:

- ``MAY_COLLIDE``: the copy works, but uses Docker's IPAM driver. It is replaced unless it is *pinned*: a
  container refers to it by its Docker ID, and would not start on a new copy.
- ``MAY_SWAP``: Docker's IPAM driver could give a restarted service the address of another. That only harms
  clients that outlive the service, so a copy gets this state only if other hosts need the network. The copy
  is replaced only if it is not pinned, and has stopped containers but no running ones. (``ipam_change``
  replaces a copy on which no container has run.) Stopped containers cannot start for a moment afterwards.
- ``JUST_REMOVED``: the cluster network was removed since the previous plan. The copy stays until the next
  plan, because a user may be replacing that network.

A record's ``ident`` is the copy's Docker ID, and ``network_id`` is the cluster network's ID.
"""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Network

import msgspec

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.host.concurrency.grace_period import GracePeriod
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient, Summary
from tulle.runtimes.docker.plugin.networks import network_plan
from tulle.runtimes.docker.plugin.networks.engine_copies import EngineCopies
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork, id_references, networks_of
from tulle.runtimes.docker.plugin.networks.id_keeping import keeps_dockers_ipam
from tulle.runtimes.docker.plugin.networks.network_merger import NetworkMerger
from tulle.runtimes.docker.plugin.networks.network_plan import Action, Copy, State
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord, NetworkRecords, Scope

START_TIME = 5.0
"""Seconds for which a container that was created is expected to start."""


class CopyPlanner:
    """Makes one plan for each reconcile pass of ``isolated_network_sync``."""

    def __init__(
        self,
        engine: DockerClient,
        networks: IsolatedNetworks,
        records: NetworkRecords,
        copies: EngineCopies,
        merger: NetworkMerger,
    ) -> None:
        self._engine, self._networks, self._records = engine, networks, records
        self._copies, self._merger = copies, merger
        self.pinned: set[str] = set()
        """The Docker IDs of the pinned copies, as of the last plan."""
        self._orphaned_before: set[str] = set()
        """The Docker IDs of the copies whose cluster network was already removed at the previous plan."""
        self._unstarted = GracePeriod(START_TIME)  # how long each container has been in the state "created"

    async def plan(
        self,
        records: Mapping[str, NetworkRecord],
        listed: Mapping[str, ListedNetwork],
        listed_before: Iterable[str],
    ) -> list[Action]:
        """The actions that bring the engine's copies in line with the cluster's networks.

        ``records``: the driver's records of the copies. ``listed``: all of the driver's networks. Both are
        by Docker ID. ``listed_before``: the Docker IDs in the previous pass.
        """
        channel = self._networks.channel  # the gossiped table of networks; ``live`` lacks the removed ones
        copies = [self._compare(record, listed[docker_id]) for docker_id, record in records.items()]
        # Update this only after ``_compare``, which needs the value from the previous plan.
        self._orphaned_before = {copy.docker_id for copy in copies if copy.network_id not in channel.live}
        containers = await self._engine.containers() if network_plan.depends_on_containers(copies) else []
        names = {network.name for network in listed.values()}
        self.pinned = network_plan.pinned(copies, id_references(containers, names))
        with_containers = networks_of(containers)
        copies = [  # as CURRENT, the plan keeps them
            msgspec.structs.replace(copy, state=State.CURRENT) if self._stays(copy, with_containers) else copy
            for copy in copies
        ]
        # Several networks can have one name. Only the network to which the name refers gets a new copy.
        cluster = {network.name: network for network in self._networks.all() if channel.owns_name(network)}
        # A copy is spared while a container is about to start on it, but not a copy that is new in this pass:
        # Docker would give its first container an address that may be in use on another host.
        starting = self._starting(containers, listed).intersection(listed_before)
        removed_here = self._records.removed_here  # a user has removed these networks from this engine only
        return network_plan.plan(copies, cluster, with_containers, removed_here, starting)

    def _stays(self, copy: Copy, with_containers: set[str]) -> bool:
        """Whether a copy with Docker's IPAM driver must be kept for now: see the module's docstring."""
        if copy.docker_id in self.pinned:  # only MAY_COLLIDE and MAY_SWAP copies get pinned
            return True
        # ``with_containers`` counts stopped containers too, and ``used`` only running ones.
        has_only_stopped = copy.docker_id in with_containers and not self._networks.used(copy.network_id)
        return copy.state is State.MAY_SWAP and not has_only_stopped

    def needs_replacement(self, record: NetworkRecord) -> bool:
        """Whether a copy is due for replacement, judged without asking the engine."""
        kept = (State.CURRENT, State.MAY_COLLIDE) if record.ident in self.pinned else (State.CURRENT,)
        return record.scope is Scope.ISOLATED and self._state(record, ip_ranges=()) not in kept

    def is_used(self, docker_id: str, network_id: str) -> bool:
        """Whether a copy has containers, and the merger has not disconnected them to replace it."""
        return self._networks.used(network_id) and docker_id not in self._merger.vacated

    def _compare(self, record: NetworkRecord, listed: ListedNetwork) -> Copy:
        """The copy with its state, and with the name of the cluster network that would replace it."""
        channel = self._networks.channel
        network = channel.live.get(record.network_id)
        is_newly_orphaned = network is None and record.ident not in self._orphaned_before
        if is_newly_orphaned and channel.find(listed.name) is None:  # no other network has its name yet
            return Copy(record.ident, record.network_id, listed.name, State.JUST_REMOVED)
        state = self._state(record, listed.ip_ranges())
        if network is None or state is not State.CURRENT:
            return Copy(record.ident, record.network_id, listed.name, state)
        if self._should_change_ipam(record, listed, network):
            return Copy(record.ident, record.network_id, listed.name, State.MAY_SWAP)
        has_right_name = listed.name == self._copies.name_of(network)
        state = State.CURRENT if has_right_name else State.MISNAMED
        return Copy(record.ident, network.id, network.name, state)

    def _should_change_ipam(self, record: NetworkRecord, listed: ListedNetwork, network: Network) -> bool:
        """Whether a copy has Docker's IPAM driver, may get tulle's, and other hosts need its network."""
        if record.own_ipam or keeps_dockers_ipam(listed, network):
            return False
        return self._networks.channel.needs.is_needed_elsewhere(network)

    def _state(self, record: NetworkRecord, ip_ranges: Sequence[IPv4Network]) -> State:
        """CURRENT, OUTDATED or MAY_COLLIDE. ``_compare`` finds the other states."""
        return network_plan.compare(
            record,
            ip_ranges,
            self._networks.channel,
            own_name=self._networks.own_name,
            is_used=self.is_used(record.ident, record.network_id),
            had_endpoint=record.ident in self._records.joined,
        )

    def _starting(self, containers: Sequence[Summary], listed: Mapping[str, ListedNetwork]) -> set[str]:
        """The Docker IDs of the networks on which a container was just created. Until it starts, Docker
        lists its networks only by name.
        """
        created = {summary.id: summary for summary in containers if summary.state == "created"}
        recent = created.keys() - self._unstarted.expired(created)  # created within ``START_TIME``
        names = {name for container_id in recent for name in created[container_id].networks}
        return {docker_id for docker_id, network in listed.items() if network.name in names}
