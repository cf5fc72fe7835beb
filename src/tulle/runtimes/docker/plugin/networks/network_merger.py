"""Heals a network that API clients have created on both sides of a partition.

API clients remember a network's Docker ID, so tulle does not recreate their networks with a common subnet
(``id_keeping``). After the partition, the cluster has two *twins* with one name and equal settings. All hosts
choose the same *winner*, and an engine's copy of the other twin must be replaced. Docker removes no network
with running containers, so a merge has three steps:

1. This module *vacates* the copy: it disconnects the running containers.
2. The same pass of ``isolated_network_sync`` replaces the empty copy by a copy of the winner.
3. ``container_repair`` connects the containers again. Only fixed addresses stay the same.

All containers of a copy move, or none. They stay, and ``status`` reports ``network-split``, if one of them

- was created with the copy's Docker ID, without which it would not start again,
- has a fixed address that is not free on the winner, or
- would have overlapping subnets on the winner and on another of its networks.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.networks.definitions import are_twins
from tulle.networks.docker_subnets import GWBRIDGE
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient, Summary
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork, list_networks
from tulle.runtimes.docker.plugin.networks.network_problems import unusable_network
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord
from tulle.runtimes.docker.plugin.networks.network_status import NetworkStatus

log = logging.getLogger(__name__)

Disconnect = Callable[[str, str], Awaitable[None]]
"""Takes a container ID and a network name: see ``ContainerRepair.disconnect_for_replacement``."""


class _Merge(NamedTuple):
    """A ``copy`` of a losing twin, with its containers, running or not."""

    copy: ListedNetwork
    winner: Network
    containers: Sequence[Summary]


class NetworkMerger:
    """Vacates this engine's copies of losing twins."""

    def __init__(self, engine: DockerClient, networks: IsolatedNetworks, disconnect: Disconnect) -> None:
        self._engine, self._networks, self._disconnect = engine, networks, disconnect
        self.vacated: set[str] = set()
        """The Docker IDs of the copies that the current pass empties. No container may join them."""
        self._tried: set[str] = set()
        """The copies that were emptied. If Docker refuses a removal, their containers are not interrupted
        again."""

    async def vacate(
        self, records: Mapping[str, NetworkRecord], listed: Mapping[str, ListedNetwork], status: NetworkStatus
    ) -> None:
        """Disconnect the containers of the copies that must yield.

        ``records`` and ``listed`` are tulle's and the engine's descriptions of the copies, by Docker ID.
        ``status`` reports the errors, and backs off after them.
        """
        self.vacated = set()
        self._tried.intersection_update(records)
        losers = [
            (listed[ident], winner)
            for ident, record in records.items()
            if ident not in self._tried and (winner := self._winning_twin(record)) is not None
        ]
        if not losers:
            return
        containers = await self._engine.containers()
        merges = [
            _Merge(copy, winner, [summary for summary in containers if copy.name in summary.networks])
            for copy, winner in losers
        ]
        possible = list(filter(self._keeps_user_choices, merges))
        for merge in _without_overlaps(possible, await list_networks(self._engine)):
            describe_error = partial(unusable_network, merge.copy.name)
            await status.attempt(merge.copy.id, partial(self._vacate, merge), describe_error)

    def _winning_twin(self, record: NetworkRecord) -> Network | None:
        """The twin to which this copy must yield; None if it needs no merge.

        A merge needs containers on both twins, because an unused twin is simply replaced.
        """
        channel = self._networks.channel  # the gossiped networks of the cluster
        network = channel.live.get(record.network_id)
        if network is None or channel.owns_name(network):  # no isolated network, or it is the winner
            return None
        if not self._networks.used(network.id):  # by the containers of this host
            return None
        winner = channel.find(network.name)  # the network to which the name refers on all hosts
        if not winner or not are_twins(network, winner):
            return None
        hosts_with_containers = channel.hosts.users(winner)
        return winner if hosts_with_containers else None

    def _keeps_user_choices(self, merge: _Merge) -> bool:
        """Whether no container needs the copy's ID, and all can keep their fixed addresses."""
        copy, winner, containers = merge
        # A network mode other than the copy's name may be its Docker ID, or a prefix of that.
        modes = {summary.host_config.network_mode for summary in containers} - {copy.name, ""}
        fixed = filter(None, (summary.networks[copy.name].fixed_address for summary in containers))
        # Hosts advertise only the addresses that IPAM does not keep unique. IPAM allocates the upper half of
        # a subnet (``core.networks.addresses``), so an address there may be in use without being ``taken``.
        taken = self._networks.channel.hosts.held_elsewhere(winner)
        lower_half = next(winner.range.subnets())
        are_free = all(ip in lower_half and ip not in taken for ip in map(IPv4Address, fixed))
        needs_docker_id = any(copy.id.startswith(mode) for mode in modes)
        return are_free and not needs_docker_id

    async def _vacate(self, merge: _Merge) -> None:
        copy = merge.copy
        log.info("the network %s was created twice, so its containers here move to the other", copy.name)
        self.vacated.add(copy.id)
        for summary in merge.containers:
            if summary.alive:
                await self._disconnect(summary.id, copy.name)
                self._tried.add(copy.id)


def _without_overlaps(merges: list[_Merge], engine_networks: Sequence[ListedNetwork]) -> list[_Merge]:
    """The merges after which no container has overlapping subnets. Two networks may swap their subnets."""
    subnets = {network.name: network.subnets() for network in engine_networks}
    subnets |= {merge.copy.name: [merge.winner.range] for merge in merges}

    def overlaps(merge: _Merge) -> bool:
        # Docker does not list the bridge for `ports` among a container's networks.
        others = {GWBRIDGE}.union(*(summary.networks for summary in merge.containers)) - {merge.copy.name}
        return any(merge.winner.range.overlaps(subnet) for name in others for subnet in subnets.get(name, ()))

    remaining = [merge for merge in merges if not overlaps(merge)]
    # A copy that stays keeps its subnet, which can block further merges.
    return merges if len(remaining) == len(merges) else _without_overlaps(remaining, engine_networks)
