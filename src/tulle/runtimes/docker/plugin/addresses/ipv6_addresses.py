"""Handles Docker's IPAM requests for IPv6 pools and addresses, in networks that were created with ``--ipv6``.

The IPv6 address of a container follows from its IPv4 address. Docker requests the IPv4 address first and then
the IPv6 address, without saying that they belong together (``assignAddress`` in moby 28's
libnetwork/endpoint.go). It creates one endpoint of a network at a time (``Network.CreateEndpoint``), but
several networks can have the same pool.

So requests are matched by their order. ``begin_creation`` and ``end_creation`` bracket the creation of a
network, and an IPv6 pool request in between belongs to it. ``begin_start`` and ``end_start`` bracket the
start of a container. An IPv6 address request waits until only one container of its pool is starting, or
takes the newest after a timeout.

When tulle copies a user's network into another host's engine, the copy gets a second IPv6 pool: the subnet
that the network has in the engine where it was created. That pool is only for fixed addresses (``--ip6``).
"""

import asyncio
import time
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import NamedTuple

from tulle.errors import UserError
from tulle.host.concurrency.waiting import wait_until
from tulle.networks.ipv6 import PREFIX, interface_with_prefix, subnet_with_prefix, with_prefix
from tulle.runtimes.docker.plugin.protocol import plugin_messages
from tulle.runtimes.docker.plugin.protocol.plugin_messages import AddressRequest, Response
from tulle.runtimes.docker.plugin.protocol.pools import Pool, parse_pool

_POOL = "ipv6 "
"""The prefix of an IPv6 pool's id. The id of the IPv4 pool follows."""
_FIXED_POOL = f"{_POOL}fixed "
"""The same for a pool of fixed addresses. Its subnet follows."""

AMBIGUITY_TIMEOUT = 1.5
"""Seconds to wait until a request can only belong to one network or container."""
PAUSE = 0.02
"""Seconds between two checks of that."""


class _Creation(NamedTuple):
    """A network that Docker is creating. Networks with other pools wait for it until the ``deadline``."""

    ipv4_pool: Pool
    deadline: float


class Ipv6Addresses:
    """Matches IPv6 requests with the IPv4 pools and addresses that the IPAM driver reports to it."""

    def __init__(self) -> None:
        self._creations: list[_Creation] = []  # oldest first; the next IPv6 pool is for the oldest
        self._starting: dict[IPv4Address, str] = {}
        """Addresses that have no endpoint yet, oldest first, with the id of their pool."""

    async def begin_creation(self, pool: Pool) -> None:
        """Note the IPv4 pool of a new network, once no network with another pool is being created.
        Docker's request for the IPv6 pool follows, and does not say which IPv4 pool it belongs to.
        """
        while True:
            now = time.monotonic()
            current = [creation for creation in self._creations if creation.deadline > now]
            if all(creation.ipv4_pool == pool for creation in current):
                self._creations = [*current, _Creation(pool, now + AMBIGUITY_TIMEOUT)]
                return
            await asyncio.sleep(PAUSE)

    def end_creation(self, subnet: IPv4Network) -> None:
        """Docker has all pools of a network."""
        if self._creations and self._creations[0].ipv4_pool.subnet == subnet:
            del self._creations[0]

    async def release_pool(self, request: plugin_messages.PoolRelease) -> Response:
        """Docker releases the pool of a network that it could not create, so others need not wait."""
        if self._creations and self._creations[0].ipv4_pool.ident == request.pool_id:
            del self._creations[0]
        return {}

    def request_pool(self, wanted: str) -> Response:
        """The IPv6 pool of the network that is being created. ``wanted``: its IPv6 ``--subnet``, or "".

        Normally, the subnet is derived from the IPv4 subnet. Any other subnet becomes a pool for fixed
        addresses, which only an isolated network may have. Raises UserError.
        """
        if not self._creations:
            raise UserError("Docker requested no IPv4 addresses for this network; create it again", 503)
        pool = self._creations[0].ipv4_pool
        derived = subnet_with_prefix(pool.subnet)
        chosen = plugin_messages.ipv6_subnet(wanted) if wanted else derived
        if chosen != derived and not pool.isolated:
            raise UserError(
                "the IPv6 addresses of containers follow from their IPv4 addresses;"
                f" leave the --subnet {wanted} out"
            )
        ident = f"{_POOL}{pool.ident}" if chosen == derived else f"{_FIXED_POOL}{chosen}"
        no_gateway = {plugin_messages.GATEWAY: str(chosen)}  # the subnet's own address means "no gateway"
        return {"PoolID": ident, "Pool": str(chosen), "Data": no_gateway}

    async def request_address(self, request: AddressRequest) -> Response:
        """Respond to a request for a fixed address, for the gateway, or for a container's derived address."""
        if request.pool_id.startswith(_FIXED_POOL):
            subnet = plugin_messages.ipv6_subnet(request.pool_id.removeprefix(_FIXED_POOL))
            address = plugin_messages.ipv6_address(request.address or "")
            return {"Address": f"{address}/{subnet.prefixlen}", "Data": {}}
        pool = parse_pool(request.pool_id.removeprefix(_POOL))
        length = subnet_with_prefix(pool.subnet).prefixlen
        if request.address:  # from ``--ip6``; ``check`` below validates it when the endpoint is created
            return {"Address": f"{plugin_messages.ipv6_address(request.address)}/{length}", "Data": {}}
        if (request.options or {}).get(plugin_messages.ADDRESS_KIND) == plugin_messages.GATEWAY:
            return {"Address": str(subnet_with_prefix(pool.subnet)), "Data": {}}  # "no gateway"
        await wait_until(lambda: len(self._starting_in(pool)) == 1, AMBIGUITY_TIMEOUT, PAUSE)
        starting = self._starting_in(pool)
        if not starting:
            raise UserError("Docker requested no IPv4 address for this container; start it again", 503)
        newest = IPv4Interface((starting[-1], pool.subnet.prefixlen))
        return {"Address": str(interface_with_prefix(newest))}

    def _starting_in(self, pool: Pool) -> list[IPv4Address]:
        return [address for address, ident in self._starting.items() if ident == pool.ident]

    def begin_start(self, pool: Pool, address: IPv4Address) -> None:
        """Docker has got an IPv4 address for a container."""
        self._starting[address] = pool.ident

    def end_start(self, address: IPv4Address) -> None:
        """A container has this IPv4 address, or none will get it."""
        self._starting.pop(address, None)


def is_pool(ident: str) -> bool:
    """Whether this is the id of a pool with IPv6 addresses."""
    return ident.startswith(_POOL)


def check(ipv4: IPv4Interface, ipv6: str) -> None:
    """Raise UserError if the IPv6 address is in tulle's ``PREFIX``, but does not follow from ``ipv4``."""
    given, expected = plugin_messages.ipv6_address(ipv6), with_prefix(ipv4.ip)
    if given in PREFIX and given != expected:
        raise UserError(f"the container with {ipv4.ip} has the IPv6 address {expected}; leave --ip6 out")
