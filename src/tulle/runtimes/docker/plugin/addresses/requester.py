"""Finds out whether Docker requests an address for the successor of a former container.

Before version 29, Docker does not tell an IPAM driver for which container an address is. But it holds that
container's lock until the driver has responded, and ``inspect`` needs the lock (``containerStart`` and
``ContainerInspect`` in moby 28's daemon package). So the requester is among the containers whose inspection
does not finish. Containers that start concurrently on one network cannot be told apart then. They get new
addresses, unless they are replicas of one service.

A ``Holder`` is the last container that had an address. Its *successor* is that container after a restart, or
its replacement. A ``Summary`` is a container in Docker's list, and is ``alive`` while it has processes. A
container is taken to be *locked* while its inspection is unfinished.

Without a name from Docker, ``predecessor`` takes these steps:

1. List the containers that may be starting. A starting container is *mounted*: Docker has mounted its root
   file system. If the mounts are known, list only these containers, so that a start does not cost more in a
   large project. Otherwise list all containers that could be started.
2. Keep the *candidates*: those that would succeed a holder. If the mounts are unknown, a candidate must also
   be locked. Give up if there is none, or if the mounts show containers that cannot be told apart.
3. Inspect the *suspects*, which are all that could join the network. Each locked one is a possible requester.
4. Choose a holder that all of these succeed (``_common_predecessor``).
"""

import asyncio
import logging
import string
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress

from tulle.core.containers.inventory import Inventory
from tulle.errors import UserError
from tulle.networks.endpoints import Endpoints
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient, EngineRefused, Info, Summary
from tulle.runtimes.docker.plugin.addresses.former_addresses import Holder, without_number
from tulle.runtimes.docker.plugin.addresses.mounted_containers import mounted_containers
from tulle.runtimes.docker.plugin.protocol.plugin_messages import veth_of

TIMEOUT = 5.0
"""Seconds for all other containers to be inspected. The container's start waits meanwhile."""
BOOT_TIMEOUT = 0.2
"""Seconds for the first response of an engine that may be starting: it is silent until it has started its
containers."""
LOCKED_AFTER = 0.04
"""Seconds to wait for the inspections of all candidates but one, which may be the requester."""
LAST_LOCKED_AFTER = 0.01
"""Further seconds to wait for the rest. A candidate without a response by then may be locked."""
AMBIGUITY_TIMEOUT = 0.3
"""The timeout while several containers seem to wait for an address, as in ``docker compose restart``. Docker
connects the containers of a network one by one, so only the first request of such a group waits."""
MAX_CANDIDATES = 32
"""Only the successors of the latest holders are inspected, because each start of any container waits for
that."""
MANY = 3
"""From this many starting services on, the search ends without asking Docker. With two mounted containers,
one may only be stopping, so the other can still be identified."""
MAX_LISTED = 256
"""Container IDs in the URL of one request."""

log = logging.getLogger(__name__)


class Requester:
    """Identifies the container behind Docker's current request."""

    def __init__(
        self,
        engine: DockerClient,
        inventory: Inventory,
        endpoints: Endpoints,
        is_connected: Callable[[], bool],
    ) -> None:
        """``is_connected``: whether the engine's events are being received."""
        self._engine, self._inventory, self._endpoints = engine, inventory, endpoints
        self._is_connected = is_connected
        self.engine_info: Info | None = None  # set from outside; needed to find the mounted containers
        self._ambiguous_groups: dict[str, dict[asyncio.Task[None], Summary]] = {}
        """By network ID: the containers that an earlier request found locked, until their inspections end."""

    async def predecessor(self, network: Network, holders: Sequence[Holder], name: str = "") -> Holder | None:
        """The holder whose address the requester gets; None if it succeeds none, or that is not certain.

        ``holders`` have the latest first. ``name``: the requester's name, if Docker has told it.
        """
        # A holder is expired if its network was removed. No client has outlived the network, so such a holder
        # is not worth a search.
        if not name:
            holders = [holder for holder in holders if not holder.is_expired]
        if not holders or (not name and self._is_still_ambiguous(network, holders)):
            return None
        inspections = _Inspections(self._engine)
        try:
            async with asyncio.timeout(TIMEOUT if self._is_connected() else BOOT_TIMEOUT):
                if name:
                    startable = await self._engine.startable_containers(name)
                    named = [summary for summary in startable if summary.name == name]
                    return _common_predecessor(holders, named)
                # Step 1. ``mounted`` stays empty if no mounts are known, or too many to list.
                mounted_ids = await self._mounted_and_not_on(network)
                if self._are_many_returning(network, holders, mounted_ids):
                    return None
                can_list_mounted = 0 < len(mounted_ids) <= MAX_LISTED
                mounted = await self._engine.containers_among(mounted_ids) if can_list_mounted else []
                listed = mounted or await self._engine.startable_containers()
                # Step 2.
                candidates = _candidates(holders, [summary for summary in listed if not summary.alive])
                if self._cannot_be_told_apart(network, holders, mounted):
                    return None
            async with asyncio.timeout(TIMEOUT):
                if not mounted:  # most candidates are not starting, so keep only the locked ones
                    # The first call starts the inspections, and the second gives the last one some more time.
                    await inspections.locked(candidates, LOCKED_AFTER, at_most=1)
                    candidates = await inspections.locked(candidates, LAST_LOCKED_AFTER, at_most=0)
                if not candidates:
                    return None
                containers = mounted or await self._engine.containers()
                requesters = await self._possible_requesters(network, containers, inspections)  # step 3
                return _common_predecessor(holders, requesters)  # step 4
        except (UserError, TimeoutError) as error:
            log.info("a container that starts gets a new address, because it is not identified: %r", error)
            return None
        finally:
            await inspections.cancel()

    async def starting_with_engine(self, holders: Sequence[Holder], name: str = "") -> Holder | None:
        """Guess the requester while the engine starts, when its API does not respond. None if there is no
        guess.

        A starting engine starts only containers with a restart policy. So the guess is the holder that has
        one, and that has the ``name`` if Docker has told it. If several holders fit, they start concurrently,
        and cannot be told apart.
        """
        if self._is_connected():
            return None
        containers = filter(None, (self._inventory.get(holder.container_id) for holder in holders))
        named = (container for container in containers if name in ("", container.name))
        restarted = {container.id for container in named if container.has_restart_policy}
        if len(restarted) != 1:
            return None
        try:
            await asyncio.wait_for(self._engine.startable_containers(), BOOT_TIMEOUT)
        except UserError, TimeoutError:  # the API is silent, so the engine is starting
            return next(holder for holder in holders if holder.container_id in restarted)
        return None

    async def _mounted_and_not_on(self, network: Network) -> set[str]:
        """The IDs of the mounted containers that are not known to be on this network. Empty if unknown."""
        if self.engine_info is None:
            return set()
        mounted = await asyncio.to_thread(mounted_containers, self.engine_info)
        if network.isolated:
            mounted -= {
                self._inventory.id_of(endpoint)
                for endpoint in self._endpoints.on(network)
                # On a Docker network, and with a known network namespace.
                if endpoint.engine.moves_interface and endpoint.container.reference
            }
        return mounted

    def _are_many_returning(self, network: Network, holders: Sequence[Holder], mounted: set[str]) -> bool:
        """Whether many services wait for an address, as in ``docker compose restart``. This asks nothing of
        Docker, whose list would take longer with each of them, while all others wait."""
        # The replicas of a service count once. A container without a service counts as one service.
        services = {each.service or each.container_id for each in holders if each.container_id in mounted}
        # Each undescribed endpoint belongs to a mounted container that no longer waits.
        return len(services) >= MANY and len(services) - self._count_undescribed(network) >= MANY

    def _count_undescribed(self, network: Network) -> int:
        """The number of endpoints whose container is not known yet: it is starting, and already has its
        address."""
        return sum(not self._inventory.id_of(endpoint) for endpoint in self._endpoints.on(network))

    async def _possible_requesters(
        self, network: Network, containers: Sequence[Summary], inspections: _Inspections
    ) -> list[Summary]:
        """The containers that stay locked, of all that could request an address on this network."""
        veths = {endpoint.veth for endpoint in self._endpoints.on(network) if network.isolated}
        suspects = {summary.id: summary for summary in containers if _may_join(summary, network, veths)}
        # Other requests can lock a container too. So wait for one to remain, unless several are starting.
        while len(locked := await inspections.locked(suspects, AMBIGUITY_TIMEOUT, at_most=1)) > 1:
            if self._is_ambiguous(network, [suspects[ident] for ident in locked]):
                group = {inspections.detach(ident): suspects[ident] for ident in locked}
                self._remember_group(network, group)
                break
        return [suspects[ident] for ident in locked]

    def _is_ambiguous(self, network: Network, locked: Collection[Summary]) -> bool:
        """Whether several of these containers wait for an address. Running containers do not, nor do starting
        containers that already have an endpoint."""
        if (starting := sum(not summary.alive for summary in locked)) < 2:
            return False
        return starting - self._count_undescribed(network) > 1

    def _is_still_ambiguous(self, network: Network, holders: Sequence[Holder]) -> bool:
        """Whether the rest of a group cannot be told apart either, so that waiting again is useless."""
        locked = self._ambiguous_groups.get(network.id, {}).values()
        return self._cannot_be_told_apart(network, holders, locked)

    def _cannot_be_told_apart(
        self, network: Network, holders: Sequence[Holder], containers: Iterable[Summary]
    ) -> bool:
        """Whether several of these containers wait for an address here, and succeed no common holder."""
        starting = [each for each in containers if not each.alive and _may_join(each, network, veths=set())]
        return self._is_ambiguous(network, starting) and _common_predecessor(holders, starting) is None

    def _remember_group(self, network: Network, group: dict[asyncio.Task[None], Summary]) -> None:
        """Remember a group for ``_is_still_ambiguous``. Each member leaves it when its inspection ends."""

        def ended(inspection: asyncio.Task[None]) -> None:
            summary = group.pop(inspection)
            if not inspection.cancelled() and (error := inspection.exception()):
                log.debug("%s was not inspected: %s", summary.name, error)
            if not self._ambiguous_groups.get(network.id):
                self._ambiguous_groups.pop(network.id, None)

        for former in self._ambiguous_groups.get(network.id, ()):
            former.cancel()
        self._ambiguous_groups[network.id] = group
        for inspection in group:
            inspection.add_done_callback(ended)


class _Inspections:
    """Concurrent ``inspect`` requests, by container id."""

    def __init__(self, engine: DockerClient) -> None:
        self._engine = engine
        self._tasks: dict[str, asyncio.Task[None]] = {}

    async def locked(self, container_ids: Collection[str], timeout: float, at_most: int) -> list[str]:
        """Inspect these containers, and return those whose inspections are still unfinished.

        Waits until no more than ``at_most`` are unfinished, or for the ``timeout``. A later call continues
        with the same inspections. Raises EngineUnreachable.
        """
        for ident in container_ids:
            if ident not in self._tasks:
                self._tasks[ident] = asyncio.create_task(self._inspect(ident))
        tasks = {ident: self._tasks[ident] for ident in container_ids}
        waiting = {task for task in tasks.values() if not task.done()}
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                while len(waiting) > at_most:
                    _, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks.values():
            if task.done():
                task.result()  # raises its error
        return [ident for ident, task in tasks.items() if not task.done()]

    def detach(self, container_id: str) -> asyncio.Task[None]:
        """Exempt an inspection from ``cancel``. It ends with the response or the client's timeout."""
        return self._tasks.pop(container_id)

    async def cancel(self) -> None:
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _inspect(self, container_id: str) -> None:
        with suppress(EngineRefused):  # it was removed
            await self._engine.request("GET", f"/containers/{container_id}/json")


def _candidates(holders: Sequence[Holder], startable: Sequence[Summary]) -> list[str]:
    """The ids of the successors of the latest holders."""
    by_id = {summary.id: summary for summary in startable}
    by_stem: dict[str, list[Summary]] = {}  # by name without the replica's number
    for summary in startable:
        by_stem.setdefault(without_number(summary.name), []).append(summary)
    found: dict[str, None] = {}  # an ordered set
    for holder in holders:
        alike = filter(None, [by_id.get(holder.container_id), *by_stem.get(without_number(holder.name), ())])
        found.update(dict.fromkeys(summary.id for summary in alike if holder.is_succeeded_by(summary)))
        if len(found) >= MAX_CANDIDATES:
            break
    return list(found)[:MAX_CANDIDATES]


def _common_predecessor(holders: Sequence[Holder], requesters: Sequence[Summary]) -> Holder | None:
    """A holder that all possible requesters succeed, preferably with the name of one of them."""
    if not requesters or any(summary.alive for summary in requesters):
        return None  # reconnecting a running container is how a user gives it another address
    common = [holder for holder in holders if all(map(holder.is_succeeded_by, requesters))]
    names = {summary.name for summary in requesters}
    return min(common, key=lambda holder: holder.name not in names, default=None)


def _may_join(container: Summary, network: Network, veths: set[str]) -> bool:
    """Whether a container could be requesting an address on this network.

    A running container could, unless it has one of the network's ``veths``. A stopped container joins only
    its own networks, which Docker lists by id or by name, perhaps with a suffix (``shop.tulle``). The shared
    network's name is empty and matches all, because a Docker network of any name can be a part of it.
    """
    if container.alive:
        places = container.networks.values()
        return veths.isdisjoint(veth_of(place.endpoint) for place in places if place.endpoint)
    return any(name.startswith(network.name) or _may_be_id(name) for name in container.networks)


def _may_be_id(name: str) -> bool:
    """Whether Docker may have listed a network by its id, in which case it can be any network."""
    return set(name) <= set(string.hexdigits)
