"""Gives running containers of this host other addresses, if theirs belong to containers of other hosts.

That happens after this host has moved to another cluster, or an ephemeral host has lost its addresses.

For each address in use here, ``reconcile`` asks the host that owns that part of the range to hand it over. An
address that the owner denies, or does not grant in time, is replaced. On a Docker network, Docker reconnects
the container (``_reconnect``); otherwise tulle changes the address itself (``_change``).

On an isolated network, a holder may have two addresses: the container's address in the network's subnet, and
its stand-in in the reserve (``core.networks.addresses``). A conflict is about the address that IPAM has
*allocated*, which may be the stand-in. ``_in_container`` finds the container's address for it.
"""

import asyncio
import logging
import secrets
import time
from ipaddress import IPv4Address, IPv4Interface

from tulle.core.containers.renumbering import renumber
from tulle.core.core import Core
from tulle.errors import StorageError, UserError
from tulle.names.short_names import container_name
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.networks.endpoints import CNI, Endpoint
from tulle.networks.network import SHARED, Network
from tulle.runtimes.docker.runtime import Docker

log = logging.getLogger(__name__)

PAUSE = 0.05  # seconds between two requests to the owners
OWNER_TIMEOUT = 10.0
"""Seconds in which the owner of an address can say that it is free."""
ALLOCATION_TIMEOUT = 30.0
"""Seconds for a new address."""


class Readdressing:
    """Replaces conflicting addresses without restarting the containers."""

    def __init__(self, core: Core, docker: Docker | None) -> None:
        self._containers, self._exposures, self._docker = core.containers, core.exposures, docker
        self._addresses, self._names = core.containers.addresses, core.containers.names
        self._logged_failures: set[str] = set()
        """Each failure is logged only once, because an ephemeral host retries until an address is free."""
        self._got_same_address: set[tuple[str, IPv4Address]] = set()
        """The containers that got their former address again from Docker, each with that address."""

    async def reconcile(self) -> list[str]:
        """Wait until this host owns or has replaced each address in use. Returns the lines for the user."""
        began = time.monotonic()
        lines: list[str] = []
        tried: set[IPv4Address] = set()
        while conflicts := [claim for claim in self._addresses.reclaim() if claim.address not in tried]:
            for conflict in conflicts:
                if conflict.denied or time.monotonic() - began > OWNER_TIMEOUT:
                    tried.add(conflict.address)
                    lines += await self.replace(conflict.ident, conflict.address)
            await asyncio.sleep(PAUSE)
        return lines

    async def replace(self, holder: str, address: IPv4Address) -> list[str]:
        """Replace an address. Returns the lines for the user: the new address, or why there is none."""
        try:
            async with asyncio.timeout(ALLOCATION_TIMEOUT):
                lines = await self._replace(holder, address)
        except (UserError, StorageError, OSError) as error:
            reason = str(error) or "no address could be had in time"
            lines = [f"{holder}: {address} is used twice, and could not be replaced: {reason}"]
            if self._logged_failures.issuperset(lines):
                return lines
            self._logged_failures.update(lines)
        for line in lines:
            log.info("new address: %s", line)
        return lines

    async def _replace(self, holder: str, allocated: IPv4Address) -> list[str]:
        if holder == EXPOSED_HOST:  # the host's own address, from `daemon expose`
            return [f"this host: {allocated} -> {new.ip}" for new in await self._exposures.replace(allocated)]
        on_network, old = self._in_container(holder, allocated)
        endpoints = self._containers.endpoints.on(on_network)
        endpoint = next((endpoint for endpoint in endpoints if old in endpoint.addresses), None)
        if endpoint is None:  # no container uses the address now
            # The names go first, because after the release, an ephemeral host may let traffic pass again.
            self._names.address_gone(holder, old.ip)
            self._addresses.release(holder, old.ip)
            self._addresses.release(holder, allocated)
            return []
        names, network = self._names.of(holder), endpoint.network.name
        ident = endpoint.container.id or holder
        name = container_name(ident, in_engine="", in_dns=names, domain=self._names.domain, network=network)
        if endpoint.engine.moves_interface:  # on a network of the Docker driver
            new = await self._reconnect(endpoint, old.ip)
        else:
            new = str((await self._change(endpoint, old)).ip)
            self._addresses.release(holder, allocated)  # the stand-in, if it has one
        name += f" on {network}" if endpoint.network.isolated else ""
        restart = "; restart it if it publishes ports" if endpoint.engine == CNI else ""
        return [f"{name}: {old.ip} -> {new}{restart}"]

    async def _reconnect(self, endpoint: Endpoint, former: IPv4Address) -> str:
        """Have Docker reconnect a container, and return its new address. Raises UserError.

        If Docker allocates the addresses itself, it may choose the same again. There is then no second try.
        """
        if self._docker is None:
            raise UserError("Docker is turned off for this daemon")
        if (endpoint.container.id, former) not in self._got_same_address:
            if (new := await self._docker.readdress(endpoint)) != str(former):
                return new
            self._got_same_address.add((endpoint.container.id, former))
        raise UserError("Docker gave the container the same address again")

    def _in_container(self, holder: str, address: IPv4Address) -> tuple[Network, IPv4Interface]:
        """The network of an address that IPAM has allocated, and the address that the container has for it.
        For a stand-in, that is the container's first address on the network."""
        network_addresses, held = self._containers.networks.addresses, self._addresses.held_by(holder)
        for network, in_container in network_addresses.by_network(held):  # which leaves out the stand-ins
            with_stand_ins = network_addresses.held_for(network, held) if network.isolated else in_container
            if address in (interface.ip for interface in with_stand_ins):
                same_address = (own for own in in_container if own.ip == address)
                return network, next(same_address, in_container[0])
        return SHARED, IPv4Interface(address)

    async def _change(self, endpoint: Endpoint, former: IPv4Interface) -> IPv4Interface:
        """Give a container a free address in place of this one, while it runs. Its names follow."""
        container_id = endpoint.container.id
        free = await self._free_address(endpoint.network, former)
        new = await self._containers.replace_address(container_id, endpoint.network, former, free)
        # Give its endpoints MAC addresses with the current numbers of their networks.
        await renumber(self._containers, self._containers.endpoints.of(container_id))
        self._containers.files.readdress(container_id, former.ip, new.ip)
        if self._docker is not None:
            await self._docker.reconciler.readdressed(container_id, former, new)
        return new

    async def _free_address(self, network: Network, former: IPv4Interface) -> IPv4Interface:
        """Find a free address by allocating one for a temporary holder, and releasing it. IPAM would give
        the container's own holder its former address again.
        """
        temporary = f"replacement:{secrets.token_hex(4)}"
        if network.isolated:
            found = await self._containers.networks.addresses.allocate(network, temporary)
        else:
            found = await self._addresses.allocate(temporary, former.network)
        self._addresses.release(temporary, None)
        return found
