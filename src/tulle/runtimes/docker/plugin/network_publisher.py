"""Makes a network that a user has created in this engine a network of all hosts.

A network that a user creates with the name of an existing network is that network, if its settings agree. If
a Compose file has changed, it becomes the next generation of the network; other differences are refused.

Engines choose subnets independently, so two hosts can publish the same one before they hear of each other.
Each then moves its network to a subnet that tulle chooses, unless a container has started on it.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence

import msgspec

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.errors import UserError
from tulle.host.waiting import wait_until
from tulle.networks.docker_subnets import is_left_to_hosts
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient
from tulle.runtimes.docker.plugin.engine_networks import (
    ListedNetwork,
    inspect_network,
    is_subnet_chosen,
)
from tulle.runtimes.docker.plugin.ipam_driver import Ipam
from tulle.runtimes.docker.plugin.network_definitions import (
    compose_digest,
    definition,
    differences,
    is_redefinition,
    with_subnet,
)
from tulle.runtimes.docker.plugin.network_links import NetworkLinks
from tulle.runtimes.docker.plugin.network_records import NetworkRecords

log = logging.getLogger(__name__)

CREATION_TIMEOUT, PAUSE = 15.0, 0.02
"""Seconds to wait for a network that the engine is still creating, and between two requests."""


class NetworkPublisher:
    def __init__(
        self,
        engine: DockerClient,
        networks: IsolatedNetworks,
        records: NetworkRecords,
        links: NetworkLinks,
        ipam: Ipam,
        is_given_up: Callable[[Network], bool],
    ) -> None:
        self._engine, self._networks, self._records = engine, networks, records
        self._links, self._ipam, self._is_given_up = links, ipam, is_given_up
        self._published: dict[str, asyncio.Task[Network]] = {}
        self._movable: dict[str, Network] = {}
        """The networks with Docker's choice of subnet that have had no container, by Docker ID."""

    async def publish(self, ident: str) -> Network:
        """Publish a network that was created in this engine to all hosts, or wait while that is done."""
        if ident not in self._published:
            task = self._published[ident] = asyncio.create_task(self._announce(ident))
            task.add_done_callback(lambda _: self._published.pop(ident))
        return await asyncio.shield(self._published[ident])

    async def _announce(self, ident: str) -> Network:
        listed = await self._find(ident)
        subnet_is_chosen = await is_subnet_chosen(self._engine, listed)
        record = self._records.get(ident)
        wanted = definition(listed, record, self._networks.own_name, self._ipam.covers(record.subnet))
        wanted = wanted.with_ipv6_default(self._networks.ipv6_by_default)
        existing = self._networks.channel.find(listed.name)
        is_movable = not subnet_is_chosen and not wanted.gateway
        if existing is None:
            network = self._create(ident, wanted, is_movable)
        elif self._is_given_up(existing) and not _is_same_file(wanted, existing):
            network = self._create(ident, _successor(wanted, existing), is_movable)
        elif changed := differences(wanted, existing, subnet_is_chosen):
            _check_change(wanted, existing, changed)
            log.info("the network %s was changed: %s", wanted.name, ", ".join(changed))
            network = self._create(ident, _successor(wanted, existing), is_movable)
        else:
            network = existing
        self._records.set_removed_here(network.id, removed=False)
        self._records.add(self._links.linked(record, network))
        self._networks.end_reuse(record.subnet)
        return network

    def _create(self, ident: str, wanted: Network, is_movable: bool) -> Network:
        """Create a network on all hosts, with another subnet if Docker chose one that is needed otherwise."""
        channel = self._networks.channel
        if is_movable and (self._has_rival(wanted) or is_left_to_hosts(wanted.range, channel.taken())):
            return self._create_moved(wanted)
        network = self._networks.create(wanted)
        if is_movable:
            self._movable[ident] = network
        log.info("Docker's network %s (%s) is available on all hosts", network.name, network.subnet)
        return network

    def _create_moved(self, wanted: Network) -> Network:
        network = self._networks.create(with_subnet(wanted, self._networks.channel.free_subnet(wanted)))
        log.info("Docker's network %s gets %s instead of %s", network.name, network.subnet, wanted.subnet)
        return network

    def _has_rival(self, network: Network) -> bool:
        others = (other for other in self._networks.channel.live.values() if other.name != network.name)
        return any(other.range.overlaps(network.range) for other in others)

    def keep_subnet(self, ident: str) -> None:
        """A container is starting on this Docker network."""
        self._movable.pop(ident, None)

    def move_overlapping(self) -> None:
        """Give another subnet to each new network whose subnet another host has published meanwhile."""
        channel = self._networks.channel
        overlapping = {network.id for pair in channel.overlaps() for network in pair}
        for ident, network in list(self._movable.items()):
            if self._records.find(ident) is None or channel.needs.of(network):
                del self._movable[ident]
            elif network.id in overlapping and channel.owns_name(network):
                del self._movable[ident]
                self._create_moved(network)
                self._networks.remove(network)

    async def _find(self, ident: str) -> ListedNetwork:
        """The engine's description of a network that it is still creating."""
        found = await wait_until(lambda: inspect_network(self._engine, ident), CREATION_TIMEOUT, PAUSE)
        if found is not None:
            return found
        raise UserError(f"Docker does not know the network {ident[:12]} that it has just created", 503)


def _is_same_file(wanted: Network, existing: Network) -> bool:
    """docker-compose 1 has no digest, so its networks count as changed."""
    return compose_digest(wanted) is not None and compose_digest(wanted) == compose_digest(existing)


def _successor(wanted: Network, existing: Network) -> Network:
    return msgspec.structs.replace(wanted, generation=existing.generation + 1)


def _check_change(wanted: Network, existing: Network, changed: Sequence[str]) -> None:
    """Raise UserError unless a definition may replace the existing network."""
    if is_redefinition(wanted, existing):
        return
    conflict = f"exists on other hosts with other settings ({', '.join(changed)})"
    if wanted.closed and not existing.closed:
        conflict = "is not default-deny on other hosts, and cannot change"
    raise UserError(
        f"the network {existing.name} {conflict}; remove it with its containers on all hosts and create"
        " it again, or choose another name",
        409,
    )
