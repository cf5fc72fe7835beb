"""Docker's remote IPAM driver: allocates the addresses of containers from tulle's IPAM.

Docker does not say for which container an address is, so each address has a holder id of its own (its ident).
Only the allocator stores them, so nothing is lost when the daemon stops. An address is one of these:

- *dynamic*: tulle has picked it. When Docker releases it, it is only reserved (``former_addresses``).
- *chosen*: it is static (``--ip``), or from Docker's own IPAM driver.
- *idle*: chosen, and released by Docker. It stays allocated until its container is removed, or another
  container on this host asks for it.

A *pool* has a ``subnet``, and the ``part`` of it for automatic addresses (``--ip-range``). It belongs to the
shared network, or to the isolated network whose id is ``pool.isolated``. A *successor* is the same container
after a restart, or its replacement (``former_addresses``). It gets the former address if that is free.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Container, Iterable, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

from tulle.core.containers import Containers
from tulle.core.dns.schema import NameRequest
from tulle.core.networks.addresses import ON
from tulle.errors import Kind, UserError
from tulle.host.concurrency.waiting import within
from tulle.networks.container_reference import DOCKER_HOLDER
from tulle.networks.endpoints import Endpoint
from tulle.networks.network import SHARED, Network
from tulle.runtimes.docker.plugin.addresses import ipv6_addresses
from tulle.runtimes.docker.plugin.addresses.former_addresses import FormerAddresses
from tulle.runtimes.docker.plugin.addresses.ipv6_addresses import Ipv6Addresses
from tulle.runtimes.docker.plugin.addresses.requester import Requester
from tulle.runtimes.docker.plugin.protocol import plugin_messages
from tulle.runtimes.docker.plugin.protocol.plugin_messages import (
    AddressRelease,
    AddressRequest,
    PoolRequest,
    Response,
)
from tulle.runtimes.docker.plugin.protocol.pools import Pool, choose_pool, parse_pool

CHOSEN = f"{DOCKER_HOLDER}chosen-"
"""The prefix of the idents of chosen addresses. A container keeps its ``--ip`` while it does not run."""

TIMEOUT = 15.0
"""Seconds for the allocation of an address. Docker blocks the container meanwhile."""

SEARCH_TIMEOUT = 1.0
"""Seconds for the search for a free address that an error message recommends."""

HOW_TO_FREE = "; `docker rm` frees it, even if that container is stopped"
"""The end of the error for an address that is in use."""

MAX_OFFERS = 100
"""The limit for offers of the default subnet in a row. Docker rejects a subnet into which the host has a
route, as after ``tulle daemon expose``, and would ask again for ever."""


class Ipam:
    """Handles Docker's ``IpamDriver`` calls. If ``cluster_range`` is None, address allocation is off.

    ``on_idle`` is called when a chosen address is no longer used; it must cause a call of ``free_idle``.
    Without it such addresses are freed immediately.

    ``former`` remembers the last container at each address, and ``requester`` finds out for which container
    Docker asks. Without them, a restarted container gets a new address.
    """

    def __init__(
        self,
        containers: Containers,
        cluster_range: IPv4Network | None,
        on_idle: Callable[[], None] | None = None,
        former: FormerAddresses | None = None,
        requester: Requester | None = None,
    ) -> None:
        self._addresses, self._names = containers.addresses, containers.names
        self._networks, self._veths = containers.networks, containers.veths
        self._range = cluster_range
        self.creating: Network | None = None
        """The isolated network that we are creating in the engine, which requests its pool."""
        self.idle: set[IPv4Address] = set()
        self._abandoned: set[IPv4Address] = set()
        """Dynamic addresses that no container had when Docker or the daemon started, as after a crash."""
        self._on_idle, self._former, self._requester = on_idle, former, requester
        self.ipv6 = Ipv6Addresses()
        """Handles the IPv6 requests, which do not say to which IPv4 pool or address they belong. So ``Ipam``
        reports each IPv4 pool (``begin_creation``) and address (``begin_start``) to it. ``end_start`` says
        that no IPv6 request will follow for an address any more."""
        self._offers = 0
        """Responses with the default subnet since Docker last created a network."""

    def covers(self, subnet: IPv4Network, network: Network = SHARED) -> bool:
        """Whether tulle allocates the addresses of a subnet on this network."""
        return self._range is not None and (network.isolated or subnet.subnet_of(self._range))

    async def request_pool(self, request: PoolRequest) -> Response:
        """Choose a subnet for a new network. The response has the subnet's own address as the gateway, which
        the network driver takes for "no gateway"."""
        if request.v6:
            return self.ipv6.request_pool(request.pool or "")
        pool = choose_pool(request, self._addresses.default_subnet, self._range, self.creating)
        if not request.pool:
            self._count_offer(pool)
        await self.ipv6.begin_creation(pool)
        no_gateway = {plugin_messages.GATEWAY: f"{pool.subnet.network_address}/{pool.subnet.prefixlen}"}
        return {"PoolID": pool.ident, "Pool": str(pool.subnet), "Data": no_gateway}

    def _count_offer(self, pool: Pool) -> None:
        self._offers += 1
        if self._offers > MAX_OFFERS:
            self._offers = 0
            raise UserError(
                f"Docker does not choose {pool.subnet} by itself, because this host has a route or a DNS"
                f" server in it (`tulle daemon expose` adds a route); add --subnet {pool.subnet}",
                409,
            )

    def network_created(self, reserved: Iterable[IPv4Address]) -> None:
        """Docker has accepted a pool. The ``reserved`` addresses that it requested belong to no container."""
        self._offers = 0
        for address in reserved:
            self.ipv6.end_start(address)

    async def request_address(self, request: AddressRequest) -> Response:
        """Allocate an address for a container, or one that a network reserves."""
        if ipv6_addresses.is_pool(request.pool_id):
            return await self.ipv6.request_address(request)
        pool = parse_pool(request.pool_id)
        wanted = plugin_messages.address(request.address) if request.address else None
        options = request.options or {}
        if options.get(plugin_messages.ADDRESS_KIND) == plugin_messages.GATEWAY:
            return _address(await self._gateway(wanted, pool), pool)
        creating = self.creating
        if (
            wanted
            and creating is not None
            and creating.id == pool.isolated
            and wanted in creating.shared_addresses
        ):
            return _address(wanted, pool)  # any container may use it, so no host allocates it
        address = await self._allocate(pool, wanted, options.get(plugin_messages.ENDPOINT_NAME, ""))
        self.ipv6.begin_start(pool, address)
        return _address(address, pool)

    async def _allocate(self, pool: Pool, wanted: IPv4Address | None, container_name: str) -> IPv4Address:
        network = self._network_of(pool) if pool.isolated else SHARED
        if wanted is not None:
            address = wanted
            await self.claim(address, pool.subnet, network)
        elif former := await self._allocate_former(network, pool, container_name):
            return former
        elif network.isolated:
            allocation = self._networks.addresses.allocate(network, _new_ident(), self._is_creator(network))
            address = (await _in_time(allocation)).ip
        else:
            address = (await _in_time(self._addresses.allocate(_new_ident(), pool.part))).ip
        if self._former is not None:
            self._former.allocated(network, address, to_successor=False)
        return address

    def _is_creator(self, network: Network) -> bool:
        """Whether a user has created the network in this engine, which therefore has its lowest addresses."""
        return network.engine == self._networks.own_name  # both are peer IDs

    def _network_of(self, pool: Pool) -> Network:
        """The isolated network of a pool; if that is gone, the only network with the same subnet.

        After a loss of state, a copy may stand for such a network, while Docker's pool still has the former
        network's id. If this guess is wrong, the endpoint is refused later.
        """
        try:
            return self._networks.behind_copy(pool.isolated)
        except UserError:
            if len(same_subnet := self._networks.channel.with_subnet(pool.subnet)) != 1:
                raise
            return same_subnet[0]

    async def _allocate_former(self, network: Network, pool: Pool, container_name: str) -> IPv4Address | None:
        """If Docker asks for a successor, allocate its predecessor's address. None if the container has no
        predecessor, or that address is taken.

        While Docker itself starts, its API does not respond, so the predecessor is only a ``guess``. A guess
        is not recorded as a succession. So the container can be quarantined until other hosts have dropped
        the names of the address's previous holder.
        """
        if self._former is None or self._requester is None:
            return None
        last_holders = self._former.holders(network, pool.part)  # the last container at each address
        released = [last for last in last_holders if self._is_released(IPv4Address(last.address))]
        guess = await self._requester.starting_with_engine(released, container_name)
        predecessor = guess or await self._requester.predecessor(network, released, container_name)
        if predecessor is None:
            return None
        wanted = IPv4Interface((predecessor.address, pool.part.prefixlen))
        if wanted.ip in self._abandoned:  # it is still allocated, to its previous ident
            await self.free(wanted.ip, pool)
        addresses, is_creator = self._networks.addresses, self._is_creator(network)
        if not await _in_time(addresses.allocate_again(network, _new_ident(), wanted, is_creator)):
            return None
        self._former.allocated(network, wanted.ip, to_successor=guess is None)
        return wanted.ip

    def _is_released(self, address: IPv4Address) -> bool:
        return self._addresses.holder(address) is None or address in self._abandoned

    async def find_free_address(self, network: Network) -> IPv4Address | None:
        """An address of an isolated network that a user can choose now; None if this host has none."""
        ident = _new_ident()
        with suppress(UserError, TimeoutError):
            async with asyncio.timeout(SEARCH_TIMEOUT):
                found = await self._networks.addresses.allocate(network, ident)
            self._addresses.release(ident, None)
            return found.ip
        return None

    async def claim(self, address: IPv4Address, subnet: IPv4Network, network: Network = SHARED) -> None:
        """Allocate an address that a user or Docker chose. Raises UserError if it is in use.

        The request does not say who chose it. That matters only when the address becomes idle: the plugin
        keeps it if a container is configured with it (``--ip``), and otherwise calls ``free_idle``.
        """
        ident = CHOSEN + secrets.token_hex(8)
        try:
            if network.isolated:
                # ``ON`` separates the ident from the id of its network.
                await _in_time(self._networks.addresses.claim(network, f"{ident}{ON}{network.id}", address))
            elif address in subnet:
                await _in_time(self._addresses.claim(ident, IPv4Interface((address, subnet.prefixlen))))
            else:
                raise UserError(f"{address} is not inside {subnet}, the subnet of the network")
        except UserError as error:
            is_in_use = error.status == 409 and error.kind is not Kind.OUT_OF_REACH
            if not is_in_use:
                raise
            raise UserError(f"{self._describe_owner(address, network) or error}{HOW_TO_FREE}", 409) from None

    def _describe_owner(self, address: IPv4Address, network: Network) -> str:
        """Which container has an address, by its DNS name; empty if that is unknown."""
        held = self._networks.addresses.held().values()
        is_here = any(address == interface.ip for interfaces in held for interface in interfaces)
        name_and_host = self._names.last_holder(address, self._networks.zone(network))
        if name_and_host is None and not is_here:
            return ""
        name, host = name_and_host or ("another container", "")
        return f"{address} belongs to {name} on {'this host' if is_here else host}"

    def adopt(self, endpoint: Endpoint) -> None:
        """Allocate the address of a running container again after our state was lost."""
        network, interface = endpoint.network, endpoint.addresses[0]
        if self.covers(interface.network, network):
            self._networks.addresses.adopt(
                network, DOCKER_HOLDER + endpoint.veth[:16], interface, endpoint.veth
            )

    async def release_address(self, request: AddressRelease) -> Response:
        """Free an address; a free one is no error."""
        if not ipv6_addresses.is_pool(request.pool_id):
            address = plugin_messages.address(request.address.partition("/")[0])
            await self.free(address, parse_pool(request.pool_id))
        return {}

    async def free(self, address: IPv4Address, pool: Pool | None = None) -> None:
        """Free an address of Docker's, or make a chosen address idle, and remove its names.

        Docker also releases the gateway of a network that is refused or removed, although a container may
        have it. So an address stays if a container runs with it, or if it is from another ``pool``.
        """
        ident = self.holder(address)
        if ident is not None and pool is not None:
            subnets = {held.network for held in self._addresses.held_by(ident) if held.ip == address}
            if subnets.isdisjoint((pool.subnet, pool.part)):  # it was allocated from another pool
                return
        self.ipv6.end_start(address)
        self._abandoned.discard(address)
        if await self._is_in_container(address):
            return
        if ident is None or ident != self.holder(address):  # the holder can change during that ``await``
            return
        if self._on_idle is not None and ident.startswith(CHOSEN):
            self.idle.add(address)
            self._on_idle()
            await self.remove_names(ident)
        else:
            await self.remove_names(ident)
            self._addresses.release(ident, None)

    async def _is_in_container(self, address: IPv4Address) -> bool:
        veths = {endpoint.veth for endpoint in self._veths.endpoints.with_address(address)}
        return bool(veths) and not veths.isdisjoint(await self._veths.in_containers())

    async def confirm(self, address: IPv4Address, subnet: IPv4Network, network: Network) -> None:
        """Confirm that an endpoint now uses an address that Docker has requested earlier. Raises UserError if
        it is in use by now.

        If the daemon has restarted since the request, it may have freed a chosen address as idle.
        """
        self.idle.discard(address)
        self._abandoned.discard(address)
        if self.holder(address) is None and self.covers(subnet, network):
            await self.claim(address, subnet, network)

    def is_dynamic(self, endpoint: Endpoint) -> bool:
        """Whether tulle has picked the address of an endpoint."""
        ident = self.holder(endpoint.addresses[0].ip)
        return ident is not None and not ident.startswith(CHOSEN)

    def is_used(self, address: IPv4Address, ident: str) -> bool:
        """Whether Docker has not released an address yet."""
        is_idle = address in self.idle and not self._veths.endpoints.with_address(address)
        return self.holder(address) == ident and not is_idle

    def set_idle(self, used: Container[IPv4Address]) -> None:
        """Sort the allocated addresses that are not ``used``: chosen addresses become idle and lose their
        names, and dynamic addresses become ``_abandoned``.

        A restart of the daemon or of Docker can lose their release. This does not wait for the disk, because
        the daemon must start even if it is full.
        """
        held = self.held()
        self.idle = {
            address for address, ident in held.items() if ident.startswith(CHOSEN) and address not in used
        }
        self._abandoned = {address for address in held if address not in used} - self.idle
        for address in self.idle:
            self._names.container_gone(held[address])

    def free_idle(self, addresses: Iterable[IPv4Address]) -> None:
        for address in self.idle.intersection(addresses):
            self.idle.remove(address)
            if (ident := self.holder(address)) is not None:
                self._addresses.release(ident, None)

    async def release_if_unused(self, holder: str, interface: IPv4Interface) -> None:
        """Free the idle address of ``holder``, because a container on this host asks for ``interface``.

        This is one of the ``release_handlers``, which are called for holders of every kind.
        """
        if not holder.startswith(CHOSEN):
            return
        for address in [address for address, ident in self.held().items() if ident == holder]:
            if await self._is_in_container(address):  # it was starting when the daemon started
                self.idle.discard(address)
            else:
                self.free_idle([address])

    async def remove_names(self, ident: str) -> None:
        await self._names.remove(NameRequest(ident, None))

    def holder(self, address: IPv4Address) -> str | None:
        """The ident of an address, if it is allocated to Docker."""
        ident = self._addresses.holder(address)
        return ident if ident is not None and ident.startswith(DOCKER_HOLDER) else None

    def held(self) -> dict[IPv4Address, str]:
        """All addresses that are allocated to Docker, with their idents."""
        held = self._networks.addresses.held()
        return {
            self._seen_by_docker(interfaces): ident
            for ident, interfaces in held.items()
            if ident.startswith(DOCKER_HOLDER)
        }

    def _seen_by_docker(self, held: Sequence[IPv4Interface]) -> IPv4Address:
        """The address that Docker knows. On an isolated network, the ident has a second address in the range
        of the cluster.
        """
        outside = (each.ip for each in held if self._range is not None and each.ip not in self._range)
        return next(outside, held[0].ip)

    async def _gateway(self, wanted: IPv4Address | None, pool: Pool) -> IPv4Address:
        """The gateway of a new network; without ``wanted``, the subnet's own address, for "no gateway".

        On the shared network, this reserves ``wanted``, unless it is in use already, for example by a router.
        """
        if wanted is None or pool.isolated:
            return wanted or pool.subnet.network_address
        if wanted not in pool.subnet:
            raise UserError(f"the --gateway {wanted} is not inside the --subnet {pool.subnet}")
        with suppress(UserError):
            await self.claim(wanted, pool.subnet)
        return wanted


async def _in_time[T](allocation: Awaitable[T]) -> T:
    message = "no address could be had in time; `tulle status ipam` on this host tells what it waits for"
    return await within(TIMEOUT, allocation, message)


def _new_ident() -> str:
    return DOCKER_HOLDER + secrets.token_hex(8)


def _address(address: IPv4Address, pool: Pool) -> Response:
    return {"Address": f"{address}/{pool.subnet.prefixlen}", "Data": {}}
