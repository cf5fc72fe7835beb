"""Keeps the local Docker engine and the cluster in agreement about isolated networks.

Changes flow in both directions:

- **From the engine.** Docker calls the driver when a user creates or removes a network. ``network_publisher``
  gossips a new network to all hosts, and ``network_lifecycle`` decides whether a removal applies to them.
- **To the engine.** ``synchronize`` compares the engine's list with the cluster's networks, and creates,
  replaces and removes copies.

Copies are replaced mainly in the engine where a user has created the network. That copy has Docker's own IPAM
driver, and ``ipam_change`` waits for a moment to give it tulle's. A new network that cannot keep Docker's
subnet is replaced immediately.

tulle stores a *record* of each Docker network. Its ``ident`` is the Docker ID, its ``network_id`` links it to
a cluster network, and ``own_ipam`` says that it has tulle's IPAM driver. Its scope is ISOLATED (a copy),
SHARED (a *part* of the shared network), UNPUBLISHED (just created by a user) or UNKNOWN (the record was
lost).

Between the removal and the creation of a replaced copy, a new container would fail with "network not found".
So ``delayed_containers`` makes Docker's creation of containers wait meanwhile.

Several cluster networks can have one name, of which only one ``owns_name``. The others were created twice, or
are *superseded*: a user has changed the definition, which made a new network.

Docker's ``prune`` commands also remove networks that stopped containers still need. tulle restores those.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import nullcontext, suppress
from functools import partial

import msgspec

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.core.networks.local_needs import LocalNeeds
from tulle.errors import StorageError, UserError
from tulle.host.concurrency.waiting import within
from tulle.networks.network import SHARED, SWARM_ENGINE, Network
from tulle.networks.subnets import check_apart
from tulle.problems import Problem
from tulle.runtimes.docker.client import DockerClient
from tulle.runtimes.docker.plugin.addresses.ipam_driver import Ipam
from tulle.runtimes.docker.plugin.networks.copy_planner import CopyPlanner
from tulle.runtimes.docker.plugin.networks.creation_delay import delayed_containers
from tulle.runtimes.docker.plugin.networks.engine_copies import EngineCopies
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork, networks_of
from tulle.runtimes.docker.plugin.networks.ipam_change import IpamChange
from tulle.runtimes.docker.plugin.networks.network_lifecycle import NetworkLifecycle
from tulle.runtimes.docker.plugin.networks.network_links import NetworkLinks
from tulle.runtimes.docker.plugin.networks.network_merger import Disconnect, NetworkMerger
from tulle.runtimes.docker.plugin.networks.network_plan import Action, Create, Remove
from tulle.runtimes.docker.plugin.networks.network_problems import (
    renamed_network,
    subnet_shortage,
    unstable_addresses,
    unusable_network,
)
from tulle.runtimes.docker.plugin.networks.network_publisher import NetworkPublisher
from tulle.runtimes.docker.plugin.networks.network_records import (
    NetworkRecord,
    NetworkRecords,
    Scope,
    unknown_network,
)
from tulle.runtimes.docker.plugin.networks.network_recovery import NetworkRecovery
from tulle.runtimes.docker.plugin.networks.network_status import NetworkStatus
from tulle.runtimes.docker.plugin.networks.network_sync import NetworkSync
from tulle.runtimes.docker.plugin.networks.pruned_copies import PrunedCopies

log = logging.getLogger(__name__)

TIMEOUT = 10.0
"""Seconds until the engine must return the name of a new network."""

SYNC_TIMEOUT = 2.0
"""Seconds for which a user's creation waits for ``synchronize``. That may be creating a network of the same
name, which in turn waits for the user's creation."""


class IsolatedNetworkSync(NetworkSync):
    """The ``NetworkSync`` of an engine outside a swarm.

    ``driver`` is the name of tulle's driver. While this host ``is_leaving`` the cluster, its engine loses all
    networks, but other hosts keep them.
    """

    def __init__(
        self,
        engine: DockerClient,
        networks: IsolatedNetworks,
        records: NetworkRecords,
        ipam: Ipam,
        driver: str,
        needs: LocalNeeds,
        is_leaving: Callable[[], bool],
        disconnect: Disconnect,
    ) -> None:
        self.networks, self._engine, self._records, self._ipam = networks, engine, records, ipam
        self._driver, self._is_leaving = driver, is_leaving
        self.status = NetworkStatus()  # runs an operation on a network, and reports its failure as a problem
        self._links = NetworkLinks(networks, records)
        self._copies = EngineCopies(engine, networks, ipam, driver, self.status)
        self.lifecycle = NetworkLifecycle(engine, networks, records, needs, self._copies.name_of)
        self.publisher = NetworkPublisher(
            engine, networks, records, self._links, ipam, self.lifecycle.is_given_up
        )
        self.publish = self.publisher.publish
        self._recovery = NetworkRecovery(networks, records, self._links, self.publisher, ipam, driver)
        self._merger = NetworkMerger(engine, networks, disconnect)
        self._planner = CopyPlanner(engine, networks, records, self._copies, self._merger)
        self._pruned_parts: dict[str, ListedNetwork] = {}
        """The parts of the shared network that a prune has removed, by Docker ID. No other host could restore
        them."""
        self._listed: Mapping[str, ListedNetwork] = {}
        """The networks of the engine when it was last synchronized."""
        self._subnet_shortage: list[Problem] = []
        self._synchronizing = asyncio.Lock()
        self._pruned = PrunedCopies(engine, networks, records, self._copies)
        self.ipam_change = IpamChange(
            engine, networks, records, self._synchronizing, self._replace_new, self._pruned
        )
        self._user_creations: set[str] = set()
        """The Docker IDs of the networks in ``follow_creation``."""

    # -- Docker's calls to the driver ----------------------------------------------------------------------

    async def admit(self, record: NetworkRecord) -> NetworkRecord:
        """Link the record of a new network. Raises UserError for a subnet that it cannot have here."""
        record = self.link_created(record)
        if record.scope is Scope.SHARED and not self._ipam.covers(record.subnet):
            # tulle's IPAM driver gives a subnet outside the range only to a copy. So this is a copy whose
            # request has timed out, or was the previous daemon's.
            raise UserError("tulle was interrupted while it created this network; try again", 503)
        if record.scope is Scope.UNPUBLISHED:
            here = {other.network_id for other in self._records.all()}
            # Only networks with a copy here conflict. Any other may be this one, whose name is not known yet.
            check_apart(record.subnet, (network for network in self.networks.all() if network.id in here))
            await self.networks.check_subnet(record.subnet)
        return record

    def link_created(self, record: NetworkRecord) -> NetworkRecord:
        """The record of a network that the engine is creating. If that is the copy which tulle has requested,
        the record is linked to its cluster network.

        Only the subnet identifies the copy. The driver does not get the name, and an extra option as a marker
        would make Compose take the network for changed.
        """
        creating = self._ipam.creating  # the network of which tulle is creating a copy
        if record.own_ipam and creating is not None and creating.range == record.subnet:
            return self._links.linked(record, creating)
        return record

    async def follow_creation(self, ident: str, resume_docker: Callable[[], None]) -> None:
        """Publish the network that a user is creating, and replace it if that is necessary or harmless.

        ``resume_docker`` lets the driver respond to ``CreateNetwork``. Docker tells the network's name only
        after that, and its first container follows in a moment. So the slow steps come first:

        1. Read the engine's settings, request the cluster-wide creation lock, and wait for ``synchronize``.
        2. Delay containers. Then resume Docker.
        3. Read the network from the engine, and publish it.
        4. Replace it, without listing the engine's networks or containers: that would be delayed too.
        """
        self._user_creations.add(ident)
        loop = asyncio.get_running_loop()
        try:
            engine_info = await self.publisher.read_engine_info(ident)
            await self.networks.creation_lock.request(ident)
            timeout = loop.call_later(SYNC_TIMEOUT, resume_docker)
            async with self._synchronizing:
                timeout.cancel()
                docker_waits = loop.time() < timeout.when()  # otherwise the timer has resumed Docker
                stopped_containers = await self.ipam_change.prepare(engine_info) if docker_waits else []
                async with delayed_containers(engine_info) as delays_all:
                    resume_docker()
                    listed = await self.publisher.find(ident)
                    network = self.publisher.publish_listed(listed)
                    self.networks.creation_lock.release(ident)
                    # Replacing is harmless if its users must first create a container, and that is delayed.
                    is_harmless = (
                        docker_waits
                        and delays_all
                        and self.ipam_change.is_due_now(listed, stopped_containers)
                    )
                    if is_harmless or self.is_being_replaced(self._records.get(ident)):
                        await self._replace_new(listed, network)
                self.ipam_change.follow(engine_info, [listed])  # if it was kept, it may be replaced later
        finally:
            resume_docker()
            self.networks.creation_lock.release(ident)
            self._user_creations.discard(ident)

    async def _replace_new(self, listed: ListedNetwork, network: Network) -> None:
        """Replace a Docker network that a user has created by a copy of its cluster network."""
        record = self._records.get(listed.id)
        # Wait for the disk first: after the removal, only tulle's definition of the network is left.
        await self._records.saved()
        self._copies.local_names.discard(listed.name)  # otherwise the copy would be called NAME.tulle
        await self._copies.remove(record, listed.name)
        is_missing = all(copy.network_id != network.id for copy in self._records.all())
        if is_missing and network.id in self.networks.channel.live:
            await self._copies.create(network, listed.attachable)

    async def of(self, record: NetworkRecord) -> Network:
        """The tulle network behind a Docker network."""
        if record.scope is Scope.SHARED:
            return SHARED
        if record.scope is Scope.UNKNOWN:
            raise unknown_network(record.ident)
        too_slow = "Docker did not return the name of this network in time; try again"
        # An UNPUBLISHED record has no ``network_id`` yet.
        network_id = record.network_id or (await within(TIMEOUT, self.publish(record.ident), too_slow)).id
        network, channel = self.networks.behind_copy(network_id), self.networks.channel
        # A network that was created twice, and has lost its name, is replaced unless containers use it.
        is_duplicate = not channel.owns_name(network) and not channel.is_superseded(network)
        is_unused_duplicate = is_duplicate and not self._planner.is_used(record.ident, network.id)
        if network.range != record.subnet or is_unused_duplicate:
            raise UserError(
                f"tulle is replacing the network {network.name} to match the cluster; try again", 503
            )
        return network

    def is_being_replaced(self, record: NetworkRecord) -> bool:
        """Whether a copy is due for replacement, for example because it cannot keep its subnet."""
        return self._planner.needs_replacement(record)

    def is_own_removal(self, record: NetworkRecord) -> bool:
        return record.ident in self._copies.removing

    def is_pinned(self, record: NetworkRecord) -> bool:
        """Whether a copy keeps Docker's IPAM driver, because a container needs its Docker ID."""
        return record.ident in self._planner.pinned

    async def removed(self, record: NetworkRecord) -> None:
        """A network was removed from this engine. Docker ignores the driver's errors (``deleteNetwork`` in
        moby 28's libnetwork/network.go), so they are only logged."""
        if self.is_own_removal(record) or self._is_leaving():
            return
        listed, creating = self._listed.get(record.ident), self._ipam.creating
        is_being_created = creating is not None and creating.id == record.network_id and record.own_ipam
        if listed is None and is_being_created:
            return  # Docker undoes our creation, for example because its disk is full
        try:
            is_pruned = await self._engine.is_pruning()
            if record.scope is Scope.ISOLATED:
                await self.lifecycle.copy_removed(record.network_id, is_pruned)
            elif is_pruned and listed is not None and listed.name != self._driver:  # not the default network
                self._pruned_parts[record.ident] = listed
        except (UserError, StorageError) as error:
            log.warning(
                "Docker has removed the network %s, but other hosts keep it: %s", record.ident[:12], error
            )

    # -- from the cluster to the engine --------------------------------------------------------------------

    async def synchronize(self, listed: Sequence[ListedNetwork]) -> bool:
        """Create and remove networks in the engine, which has ``listed`` these, to match the cluster.

        Returns whether to call it again soon: a network that was removed on another host stays until then,
        because a user may be replacing it.
        """
        if self._is_leaving():
            return False
        async with self._synchronizing:
            # 1. Find out what each of the engine's networks is in the cluster.
            await self._restore_pruned_parts()
            listed_before = self._listed
            records = await self._find_copies({network.id: network for network in listed})
            # 2. Decide on removals, for which it matters whether stopped containers need a network.
            copied = {record.network_id for record in records.values()}
            removed = (copied | self.lifecycle.needs.needed) - self.networks.channel.live.keys()
            if removed:  # from the cluster, but still copied or needed here
                await self.lifecycle.read_needs()
            await self._pruned.restore_needed()
            self._pruned.follow(copied - self.networks.channel.live.keys())
            should_retry = self.lifecycle.finish_removals() or bool(self._pruned.by_name)
            # 3. Empty the copies of networks that were created twice, so that step 4 can replace them.
            await self._merger.vacate(records, self._listed, self.status)
            should_retry |= bool(self._merger.vacated)
            # 4. Create, replace and remove copies. A network that has lost its name may then be unused.
            actions = await self._planner.plan(records, self._listed, listed_before)
            is_replacement = {Remove, Create} <= set(map(type, actions))  # the plan has both kinds
            delay = delayed_containers(self.publisher.engine_info) if is_replacement else nullcontext()
            async with delay:
                for action in actions:
                    should_retry |= await self._apply(action, records)
            should_retry |= self.lifecycle.remove_shadowed()  # the unused networks that lost their name
            self.ipam_change.follow(self.publisher.engine_info, self._listed.values())
        self._subnet_shortage = await subnet_shortage(self._engine, self.networks.channel.subnets)
        return should_retry

    async def _restore_pruned_parts(self) -> None:
        for part in list(self._pruned_parts.values()):
            describe = partial(unusable_network, part.name)
            await self.status.attempt(part.id, partial(self._restore_part, part), describe)

    async def _restore_part(self, part: ListedNetwork) -> None:
        """Create a pruned part of the shared network again if it has stopped containers."""
        if part.id in networks_of(await self._engine.containers()):
            await self._copies.request(msgspec.to_builtins(part))
        del self._pruned_parts[part.id]

    async def _find_copies(self, listed: Mapping[str, ListedNetwork]) -> dict[str, NetworkRecord]:
        """The records of the engine's isolated networks, by Docker ID."""
        await self._link_records(listed)
        self._links.share_interface_names()
        # The engine's list may be older than the latest removals.
        self._listed = {ident: listed[ident] for ident in listed if ident not in self._records.just_removed}
        records = {
            record.ident: record
            for record in self._records.all()
            if record.scope is Scope.ISOLATED and record.ident in self._listed
        }
        self._copies.local_names = {  # of the networks that are not copies
            network.name for network in self._listed.values() if network.id not in records
        }
        # A network that a user has removed on this host is marked, until the cluster has removed it too.
        for ident in self._records.removed_here.difference(self.networks.channel.live):
            with suppress(StorageError):  # the mark has no effect, and the next pass tries again
                self._records.set_removed_here(ident, removed=False)
        return records

    async def _link_records(self, networks: Mapping[str, ListedNetwork]) -> None:
        """Find the cluster-wide networks behind the engine's networks."""
        await self._recovery.recover(networks, self.status)
        for record in self._records.all():
            listed = networks.get(record.ident)
            if listed is not None and record.scope is Scope.UNPUBLISHED:
                # The daemon may have stopped before it published the network.
                describe = partial(unusable_network, listed.name)
                await self.status.attempt(listed.id, partial(self.publish, listed.id), describe)

    async def _apply(self, action: Action, records: Mapping[str, NetworkRecord]) -> bool:
        """Carry out one action of the plan. Returns whether to plan again soon."""
        match action:
            case Remove(docker_id):
                await self._copies.remove(records[docker_id], self._listed[docker_id].name)
                return False
            case Create(network) if self._may_create(network):
                replaced = (ident for ident, record in records.items() if record.network_id == network.id)
                was_attachable = any(self._listed[ident].attachable for ident in replaced)
                await self._copies.create(network, was_attachable)
                return False
            case _:  # Wait, or the plan is out of date
                return True

    def _may_create(self, network: Network) -> bool:
        """Whether a planned copy can be created now. Users may have changed networks since the plan."""
        is_replacement = any(listed.name == network.name for listed in self._listed.values())
        if self._user_creations and not is_replacement:
            return False  # the user's network may have this name, and older engines would accept both
        # Docker stops listing a copy before it tells the driver, so that removal may still be undecided.
        copies = (record for record in self._records.all() if record.network_id == network.id)
        return (
            self.networks.channel.owns_name(network)
            and network.id not in self.lifecycle.withheld()  # a user has removed it here
            and all(copy.ident in self._listed for copy in copies)
        )

    # -- for users -----------------------------------------------------------------------------------------

    def renamed(self) -> dict[str, str]:
        """The local names of renamed networks, by their cluster-wide name."""
        names = {
            network.name: self._copies.name_of(network)
            for network in self.networks.all()
            if network.engine != SWARM_ENGINE
        }
        return {name: here for name, here in names.items() if here != name}

    def problems(self) -> list[Problem]:
        """The problems for ``status``: renamed copies, a shortage of Docker's subnets, and networks on which
        Docker chooses the addresses."""
        renamed = [renamed_network(*names, self._listed.values()) for names in self.renamed().items()]
        return [*renamed, *self._subnet_shortage, *self._unstable_addresses()]

    def _unstable_addresses(self) -> Iterator[Problem]:
        channel = self.networks.channel
        for record in self._records.all():
            listed, network = self._listed.get(record.ident), channel.live.get(record.network_id)
            if record.own_ipam or listed is None or network is None:
                continue
            has_containers_here = channel.hosts.uses(network.id)
            if has_containers_here and len(channel.hosts.users(network)) > 1:  # and on another host
                yield unstable_addresses(listed, network)

    @property
    def pinned(self) -> Set[str]:
        return self._planner.pinned
