"""Makes a network that a user has created in this engine a network of all hosts.

A network that a user creates with the name of an existing network is that network, if its settings agree. If
a Compose file has changed, it becomes the next generation of the network; other differences are refused.

Engines choose subnets and addresses independently. So a new network keeps Docker's choices only if this host
holds the cluster-wide ``CreationLock``, which confirms that they are unique. Otherwise tulle *moves* it to a
subnet derived from its settings, and replaces the Docker network. Its definition then has nothing that
depends on the host: equal Compose files give one network on both sides of a partition, and different files
give different subnets. The exception is a network whose Docker ID must stay, because an API client remembers
it (``id_keeping``): it keeps Docker's choices unconfirmed.

Three objects describe one network: ``listed`` is the engine's description, ``record`` is what the driver has
stored about it, and a ``Network`` is the cluster's definition. An ``ident`` is a Docker ID. The fields of
``requested`` say whether the user has specified the IPv4 and the IPv6 subnet.
"""

import logging
from collections.abc import Callable
from ipaddress import IPv4Network

import msgspec

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.errors import Kind, UserError
from tulle.host.concurrency.waiting import wait_until
from tulle.networks.definitions import check_change, differences, is_same_file
from tulle.networks.docker_subnets import DOCKER, is_left_to_hosts, may_borrow
from tulle.networks.network import ALLOCATES_IN_RANGE, UNCONFIRMED, Network, with_subnet, without_subnet
from tulle.networks.subnets import PREFIX
from tulle.runtimes.docker.client import TIMEOUT, DockerClient, EngineUnreachable, Info
from tulle.runtimes.docker.plugin.addresses.ipam_driver import Ipam
from tulle.runtimes.docker.plugin.networks.copy_settings import definition, definition_of_copy
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork, inspect_network
from tulle.runtimes.docker.plugin.networks.id_keeping import MIN_DIVIDED_SIZE, can_divide, keeps_id
from tulle.runtimes.docker.plugin.networks.network_links import NetworkLinks
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord, NetworkRecords, Scope
from tulle.runtimes.docker.plugin.networks.requested_subnets import (
    Requested,
    configured_pools,
    requested_subnets,
)

log = logging.getLogger(__name__)

CREATION_TIMEOUT = 15.0
"""Seconds to wait for a network that the engine is still creating."""
PAUSE = 0.005
"""Seconds between two requests for it."""

FIRST_INSPECT_TIMEOUT = 1.0
"""Seconds until a hanging request for a new network is repeated, with the usual timeout."""


class NetworkPublisher:
    """Finds or creates the cluster network for a user's Docker network."""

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
        self._links, self._ipam = links, ipam
        self._is_given_up = is_given_up  # whether a user has just removed a network in this engine
        self.engine_info = Info()
        self._older_than_info: set[str] = set()
        """The Docker IDs of the networks that existed when ``read_engine_info`` last asked the engine."""

    async def read_engine_info(self, ident: str) -> Info:
        """The engine's settings, for publishing the new network with this Docker ID. Raises UserError.

        Reading them is slow, so they are cached. They are read again if the network's subnet is not one of
        Docker's defaults, because the subnet may then be from a newly configured address pool.
        """
        if ident in self._older_than_info:  # the cached settings were read after its creation
            return self.engine_info
        was_read = bool(self.engine_info.docker_root_dir)
        if not was_read or self._records.get(ident).subnet not in DOCKER:  # Docker's default subnets
            self.engine_info = await self._engine.info()
            self._older_than_info = self._records.idents()
        return self.engine_info

    async def publish(self, ident: str) -> Network:
        """Publish a network that was created in this engine to all hosts. Calls may overlap."""
        await self.read_engine_info(ident)
        return self.publish_listed(await self.find(ident))

    def publish_listed(self, listed: ListedNetwork) -> Network:
        """Find or create the cluster's network for this Docker network, and link the two in its record."""
        requested = requested_subnets(self.engine_info, listed)
        record = self._records.get(listed.id)
        if record.network_id:  # already linked
            return self._networks.behind_copy(record.network_id)
        wanted, existing = self._definition(listed, record), self._networks.channel.find(listed.name)
        if existing is None and self._keeps_id(listed):
            network = self._create(listed, requested, generation=0)
        elif existing is None:  # an unreachable host may still have an equal, removed network: restore that
            # If the user has not chosen a subnet, the removed network may have another one. Its prefix
            # length must then be the one that Docker has chosen now, or the one that tulle chooses.
            automatic_lengths = () if requested.ipv4 else (wanted.range.prefixlen, PREFIX)
            former = self._networks.bring_back(wanted, automatic_lengths, listed.id)
            network = former or self._create(listed, requested, generation=0)
        elif self._is_given_up(existing) and not is_same_file(wanted, existing):
            # Removed here, and created again from another Compose file or by hand: any change is allowed.
            network = self._create(listed, requested, existing.generation + 1)
        elif changed := differences(wanted, existing, requested.ipv4):
            check_change(wanted, existing, changed)  # raises UserError unless a Compose file has changed
            log.info("the network %s was changed: %s", wanted.name, ", ".join(changed))
            network = self._create(listed, requested, existing.generation + 1)
        else:
            network = existing
        self._records.set_removed_here(network.id, removed=False)
        self._records.add(self._links.linked(record, network))
        self._networks.end_reuse(record.subnet)  # if Docker was allowed to choose this subnet again
        return network

    def publish_lost(self, listed: ListedNetwork) -> None:
        """Publish the network behind a copy again, after its only host has lost the definition."""
        record = self._records.get(listed.id)
        network = self._networks.create(definition_of_copy(listed, record, self._networks.own_name))
        self._records.add(self._links.linked(record, network))

    def _keeps_id(self, listed: ListedNetwork) -> bool:
        """Whether the Docker network must not be replaced. That includes a network whose record was lost
        (``Scope.UNKNOWN``), because it may have containers."""
        return keeps_id(listed) or self._records.get(listed.id).scope is Scope.UNKNOWN

    def _definition(self, listed: ListedNetwork, record: NetworkRecord, generation: int = 0) -> Network:
        """The cluster network that a Docker network would be, with Docker's choices."""
        in_shared_range = self._ipam.covers(record.subnet)  # its subnet is in the cluster's address range
        wanted = definition(listed, record, self._networks.own_name, in_shared_range)
        if wanted.ip_range is not None and not in_shared_range:
            # With this label, tulle allocates only from the ``--ip-range``, and not from the whole subnet.
            wanted = msgspec.structs.replace(wanted, labels={**wanted.labels, ALLOCATES_IN_RANGE: "true"})
        wanted = wanted.with_ipv6_default(self._networks.ipv6_by_default)
        return msgspec.structs.replace(wanted, generation=generation)

    def _create(self, listed: ListedNetwork, requested: Requested, generation: int) -> Network:
        """Create a network on all hosts, in the first of these forms that is possible:

        1. It keeps Docker's subnet, and this host (its ``engine``) gets the lowest addresses. That needs the
           other hosts' confirmation, unless the user has specified a subnet that is too small to divide.
        2. The same without confirmation, and with the label ``UNCONFIRMED``, if the Docker ID must stay.
        3. It has no ``engine``, so all hosts allocate alike. tulle also chooses another subnet if the network
           ``is_movable``: the user chose neither subnet nor gateway.

        A movable network whose subnet ``_must_move`` always gets form 3.
        """
        record = self._records.get(listed.id)
        wanted = self._definition(listed, record, generation)
        if not requested.ipv6 and can_divide(wanted) and not self._keeps_id(listed):
            # tulle's allocator can take over (``can_divide``), so the Docker network may be replaced. Drop an
            # IPv6 subnet that Docker has chosen: after the replacement, Docker would consider that subnet
            # unused, and give it to the next bridge too.
            wanted = self._definition(listed.without_ipv6_subnet(), record, generation)
        is_movable = not requested.ipv4 and not wanted.gateway
        must_move = is_movable and self._must_move(wanted.range, wanted.name, needs_id=self._keeps_id(listed))
        is_tiny = wanted.range.num_addresses < MIN_DIVIDED_SIZE
        lock = self._networks.creation_lock
        # A host without others needs no lock to recover a lost record: the same definition gives the same ID.
        is_confirmed = lock.is_held(listed.id) or (record.scope is Scope.UNKNOWN and not lock.others())
        needs_no_confirmation = is_tiny and not is_movable
        if needs_no_confirmation or (is_confirmed and not must_move):  # form 1
            log.info("Docker's network %s (%s) is available on all hosts", wanted.name, wanted.subnet)
            return self._networks.create(wanted)
        if self._keeps_id(listed) and not must_move:  # form 2
            log.info("Docker's network %s keeps %s without confirmation", wanted.name, wanted.subnet)
            labels = {**wanted.labels, UNCONFIRMED: "true"}
            return self._networks.create(msgspec.structs.replace(wanted, labels=labels))
        if not requested.ipv6:  # form 3; it always drops an IPv6 subnet that Docker has chosen
            wanted = self._definition(listed.without_ipv6_subnet(), record, generation)
        # A transient network, which an ephemeral host creates, keeps its ``engine``, because it must
        # end with that host.
        if not self._networks.would_be_transient(wanted):
            wanted = msgspec.structs.replace(wanted, engine="")
        if is_movable:
            pools = configured_pools(self.engine_info, wanted.range) if not is_tiny else []
            wanted = with_subnet(wanted, self._networks.channel.free_subnet(without_subnet(wanted), pools))
        log.info("tulle chooses the addresses of Docker's network %s, in %s", wanted.name, wanted.subnet)
        return self._networks.create(wanted)

    def _must_move(self, subnet: IPv4Network, name: str = "", needs_id: bool = False) -> bool:
        """Whether the network ``name`` must give up the subnet that Docker has chosen. There are two reasons:

        - Another cluster network overlaps it.
        - Docker's default subnets are scarce, and tulle leaves this one to the hosts' own bridge networks. A
          network that ``needs_id`` (its Docker ID) may still borrow it while enough others are free.
        """
        channel = self._networks.channel
        others = (other for other in channel.live.values() if other.name != name)
        is_taken = any(other.range.overlaps(subnet) for other in others)
        # Only other hosts' routes matter: Docker has avoided ours, and our advertisement may be outdated.
        is_borrowed = needs_id and may_borrow(subnet, channel.taken(), channel.hosts.routes_elsewhere())
        return is_taken or (is_left_to_hosts(subnet, channel.taken()) and not is_borrowed)

    async def find(self, ident: str) -> ListedNetwork:
        """The engine's description of a network that it is still creating.

        If a request comes too early, a swarm manager passes it to its leader, which may be unreachable. That
        request hangs, whereas the next one finds the network locally.
        """
        timeout = FIRST_INSPECT_TIMEOUT

        async def inspect() -> ListedNetwork | None:
            nonlocal timeout
            if self._records.find(ident) is None:
                raise UserError(f"Docker has removed its new network {ident[:12]}", 404)
            try:
                return await inspect_network(self._engine, ident, timeout)
            except EngineUnreachable as error:
                has_retried = timeout == TIMEOUT
                if error.kind is not Kind.SILENT or has_retried:
                    raise
                timeout = TIMEOUT
                return None

        found = await wait_until(inspect, CREATION_TIMEOUT, PAUSE)
        if found is not None:
            return found
        raise UserError(f"Docker does not know the network {ident[:12]} that it has just created", 503)
