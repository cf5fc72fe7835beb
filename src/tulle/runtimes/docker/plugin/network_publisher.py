"""Makes a network that a user has created in this engine a network of all hosts.

A network that a user creates with the name of an existing network is that network, if its settings agree. If
a Compose file has changed, it becomes the next generation of the network; other differences are refused.
"""

import asyncio
import logging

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
    ) -> None:
        self._engine, self._networks, self._records = engine, networks, records
        self._links, self._ipam = links, ipam
        self._published: dict[str, asyncio.Task[Network]] = {}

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
        if existing is None:
            network = self._create_new(wanted, subnet_is_chosen)
        else:
            network = self._join_or_change(wanted, subnet_is_chosen, existing)
        self._records.set_removed_here(network.id, removed=False)
        self._records.add(self._links.linked(record, network))
        self._networks.end_reuse(record.subnet)
        return network

    def _create_new(self, wanted: Network, subnet_is_chosen: bool) -> Network:
        """Create a network on all hosts, with another subnet if Docker chose one that is needed otherwise."""
        channel = self._networks.channel
        was_left_for_another = wanted.range in self._networks.reusable and not wanted.generation
        is_needed = was_left_for_another or is_left_to_hosts(wanted.range, channel.taken())
        if is_needed and not subnet_is_chosen and not wanted.gateway:
            wanted = with_subnet(wanted, channel.free_subnet(wanted))
        network = self._networks.create(wanted)
        log.info("Docker's network %s (%s) is available on all hosts", network.name, network.subnet)
        return network

    def _join_or_change(self, wanted: Network, subnet_is_chosen: bool, existing: Network) -> Network:
        """The network for a definition whose name exists already. Raises UserError."""
        changed = differences(wanted, existing, subnet_is_chosen)
        if not changed:
            return existing
        if is_redefinition(wanted, existing):
            log.info("the network %s was changed: %s", wanted.name, ", ".join(changed))
            return self._create_new(
                msgspec.structs.replace(wanted, generation=existing.generation + 1), subnet_is_chosen
            )
        conflict = f"exists on other hosts with other settings ({', '.join(changed)})"
        if wanted.closed and not existing.closed:
            conflict = "is not default-deny on other hosts, and cannot change"
        raise UserError(
            f"the network {existing.name} {conflict}; remove it with its containers on all hosts and create"
            " it again, or choose another name",
            409,
        )

    async def _find(self, ident: str) -> ListedNetwork:
        """The engine's description of a network that it is still creating."""
        found = await wait_until(lambda: inspect_network(self._engine, ident), CREATION_TIMEOUT, PAUSE)
        if found is not None:
            return found
        raise UserError(f"Docker does not know the network {ident[:12]} that it has just created", 503)
