"""Decides what happens in the cluster when a user removes a network from this Docker engine: it is removed on
all hosts, or restored here if other hosts need it. ``networks.lifecycle`` has the rules.

Docker does not say which command has removed a copy, so the ``Removal`` is inferred: a prune,
``compose down``, a removal by name, or UNCLEAR for a Compose network that had no containers here. Only a
removal by name overrides the needs of stopped containers.

A host *needs* a network while it has running or stopped containers on it. Hosts decide without asking each
other, so one may remove a network just as another begins to need it. That host then restores the network:
``NetworkChannel`` for running containers, and ``LocalNeeds`` for stopped containers.

Other hosts may be running the same Compose command, so their needs are about to change. The removal of a
Compose network that they need is therefore *pending* for ``REPLACEMENT_TIME``, and then decided again
(``finish_removals``). Meanwhile the network stays in the cluster, but a user may create a changed one in its
place (``is_given_up``).
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence

from tulle.core.networks.isolated import RESTART_TIME, IsolatedNetworks
from tulle.core.networks.local_needs import LocalNeeds
from tulle.host.concurrency.grace_period import GracePeriod
from tulle.networks.definitions import compose_project
from tulle.networks.lifecycle import Need, Outcome, Removal, outcome
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient, Summary
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecords

log = logging.getLogger(__name__)

REPLACEMENT_TIME = 3.0
"""Seconds in which `docker compose up` creates a changed network, after it has removed the earlier one."""


class NetworkLifecycle:
    """Tracks this host's needs and pending removals. ``name_here`` returns a network's name in this engine.

    ``needs`` has this engine's needs, and ``networks.channel.needs`` the gossiped needs of all hosts.

    ``records`` has one record for each copy in this engine. Its ``ident`` is Docker's ID of the copy, and its
    ``network_id`` the cluster-wide ID, or "" if it has none. A bare network ID is the cluster-wide one.
    """

    def __init__(
        self,
        engine: DockerClient,
        networks: IsolatedNetworks,
        records: NetworkRecords,
        needs: LocalNeeds,
        name_here: Callable[[Network], str],
    ) -> None:
        self._engine, self._networks, self._records = engine, networks, records
        self.needs = needs
        self._name_here = name_here
        self._listing = asyncio.Lock()
        self._unneeded = GracePeriod(RESTART_TIME)  # for ``remove_shadowed``
        self._pending: dict[str, tuple[Removal, float]] = {}
        """The pending removals and when they are due, by network ID."""

    async def read_needs(self, list_all: bool = False) -> Sequence[Summary]:
        """Update this host's needs from Docker's containers, and restore the needed networks that were
        pruned. Returns the containers that it has listed.

        Docker's list takes longer with each container. So without ``list_all``, this skips the networks with
        running containers, which are needed in any case.
        """
        async with self._listing:  # an older list must not replace a newer one
            in_use = self._with_running_containers()
            copies = {record.ident: record.network_id for record in self._records.all() if record.network_id}
            # Containers refer to a network by its name or its Docker ID, so ask for both.
            references = self._ids_by_name() | copies
            asked = {reference for reference, network_id in references.items() if network_id not in in_use}
            if list_all:
                containers = await self._engine.containers()
            else:
                containers = await self._engine.containers_on(asked) if asked else []
        # Read the running containers' networks again: one may have started since Docker made its list.
        needed = self._with_running_containers()
        if not list_all:
            needed |= in_use  # these were skipped. If one of them is no longer in use, another call follows
        ids_by_name = self._ids_by_name()
        for container in containers:
            for name, connection in container.networks.items():
                copy = self._records.find(connection.network_id)  # here, that is Docker's ID
                needed.add(copy.network_id if copy is not None else ids_by_name.get(name, ""))
        self.needs.update(needed)  # it ignores the "" that other networks have added
        return containers

    def _with_running_containers(self) -> set[str]:
        """The IDs of the needed networks on which this host has running containers."""
        return set(filter(self._networks.channel.hosts.uses, self.needs.needed))

    def _ids_by_name(self) -> dict[str, str]:
        """The IDs of the cluster's networks, by their names in this engine.

        Only the name tells the network of a container that has never started, or whose copy was removed.
        The network that owns a name now takes precedence over an earlier one that this host knows.
        """
        channel = self._networks.channel
        known_ids = *self.needs.needed, *(record.network_id for record in self._records.all())
        known = filter(None, map(channel.live_or_pruned, known_ids))
        name_owners = filter(channel.owns_name, channel.live.values())
        return {self._name_here(network): network.id for network in (*known, *name_owners)}

    async def copy_removed(self, network_id: str, is_pruned: bool) -> None:
        """A user has removed the engine's copy of a network. Raises UserError if the engine fails."""
        containers, channel = await self.read_needs(list_all=True), self._networks.channel
        network = channel.live.get(network_id)
        if network is None:
            return
        removal = Removal.PRUNE if is_pruned else self._removal_by_name(network, containers)
        if not is_pruned:  # if its containers here are gone, forget that it had any
            self.needs.forget_if_vacated(network_id)
        may_be_replaced_by_compose = bool(compose_project(network.labels)) and not is_pruned
        if may_be_replaced_by_compose and channel.needs.is_needed_elsewhere(network):
            self._pending[network_id] = removal, time.monotonic() + REPLACEMENT_TIME
            # Until it is due, treat all containers as running: `up` stops them only to change the network.
            result = outcome(removal, [Need.RUNNING])
        else:
            result = outcome(removal, channel.needs.of(network).values())
        match result:
            case Outcome.REMOVED:
                self._remove(network, removal)
            case Outcome.KEPT:
                log.info("Docker here has removed the network %s, which is needed and returns", network.name)
                if network.id in self._pending:
                    self._expect_creation(network)
            case Outcome.REMOVED_HERE:
                log.info("Docker here has removed the network %s, which other hosts keep", network.name)
                self._records.set_removed_here(network.id)
                self._expect_creation(network)

    def _removal_by_name(self, network: Network, containers: Sequence[Summary]) -> Removal:
        """Infer which command has removed a network, if it was not a prune. ``compose down`` removes a
        project's containers first, whereas ``compose up`` keeps them while it replaces a changed network."""
        project = compose_project(network.labels)
        if not project or any(compose_project(container.labels) == project for container in containers):
            return Removal.BY_NAME
        return Removal.COMPOSE_DOWN if self.needs.had_containers(network.id) else Removal.UNCLEAR

    def _remove(self, network: Network, removal: Removal) -> None:
        """Remove the network on all hosts. Except after a removal by name, it is marked as ``pruned``, so
        that a host whose stopped containers turn out to need it restores it."""
        self._pending.pop(network.id, None)
        self._networks.remove(network, pruned=removal is not Removal.BY_NAME)

    def is_given_up(self, network: Network) -> bool:
        """Whether its removal is pending, and a user may create another network in its place."""
        if network.id not in self._pending:
            return False
        removal, _ = self._pending[network.id]
        if removal is Removal.UNCLEAR:  # creating a successor shows that the user meant to remove it
            removal = Removal.BY_NAME
        objecting_hosts = self._networks.channel.needs.preventing(network, removal)
        return not objecting_hosts

    def finish_removals(self) -> bool:
        """Decide the pending removals that are due or undone. Returns whether any remain."""
        channel, now = self._networks.channel, time.monotonic()
        copied = {record.network_id for record in self._records.all()}
        for network_id, (removal, due) in list(self._pending.items()):
            # Another host has removed it, or a user has created it here again, and so undone the removal.
            if (network := channel.live.get(network_id)) is None or network_id in copied:
                del self._pending[network_id]
            elif due <= now:
                if channel.owns_name(network) and not channel.needs.preventing(network, removal):
                    self._remove(network, removal)
                self._pending.pop(network_id, None)
        return bool(self._pending)

    def _expect_creation(self, network: Network) -> None:
        """A user may create the network here again. If it came from this engine, let the new Docker network
        reuse the subnet, so that it need not be replaced."""
        if self._came_from_here(network):
            self._networks.allow_reuse(network.range)

    def _came_from_here(self, network: Network) -> bool:
        """Whether the network was created in this engine. ``Network.engine`` is a peer ID, or "" for none."""
        return network.engine == self._networks.own_name

    def withheld(self) -> set[str]:
        """The IDs of existing networks that the engine must not get now.

        While a removal is pending, `compose up` would rely on a copy that is about to be removed.
        """
        return self._records.removed_here.union(self._pending)

    def remove_shadowed(self) -> bool:
        """Remove the networks that have lost their name to another, once no host needs them.

        Returns whether one has to wait, because its last container may be restarting.
        """
        channel, copied = self._networks.channel, {record.network_id for record in self._records.all()}
        shadowed = channel.shadowed()  # only those that no host needs
        # After a grace period, any host removes a network that belongs to no engine, or that is superseded: a
        # user has changed its definition, which made a new network. Other networks are removed by the host
        # that has created them, as soon as it has no copy of them.
        ownerless = {
            network.id for network in shadowed if channel.is_superseded(network) or not network.engine
        }
        expired = self._unneeded.expired(ownerless)
        for network in shadowed:
            is_replaced_here = self._came_from_here(network) and network.id not in copied
            if network.id in expired or (is_replaced_here and network.id not in ownerless):
                self._networks.remove(network)
        return ownerless != expired  # some are still in their grace period
