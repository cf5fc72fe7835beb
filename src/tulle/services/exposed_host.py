"""Gives the host itself addresses and a name in the network (``expose``)."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from ipaddress import IPv4Interface

from tulle.errors import UserError
from tulle.host import route_conflicts
from tulle.host.containers.expose import Exposure
from tulle.host.tasks import uncancelled
from tulle.networks.address_arguments import AddressSpec, AutoAddress, ManualAddress
from tulle.networks.container_reference import EXPOSED_HOST
from tulle.services.addresses import Addresses
from tulle.services.names import Names
from tulle.services.requests import ExposeRequest

log = logging.getLogger(__name__)


class Exposures:
    """The commands ``expose`` and ``hide``."""

    def __init__(
        self, addresses: Addresses, names: Names, exposure: Exposure, peers: Callable[[], Iterable[str]]
    ) -> None:
        """``peers`` returns the addresses of connected hosts."""
        self._peers = peers
        self._addresses = addresses
        self._names = names
        self._exposure = exposure
        self._lock = asyncio.Lock()
        """Held while the addresses of the bridge change."""
        self._waiting: list[Sequence[AddressSpec]] = []
        """What the requests want that are not answered yet."""

    async def adopt(self) -> None:
        """Take over the addresses that an earlier daemon gave to the host.

        Addresses that somebody removed from the bridge meanwhile are restored. If the bridge is new, they are
        released.
        """
        there = await self._there()
        held = self._addresses.held_by(EXPOSED_HOST)
        for interface in held:
            if interface in there:
                continue
            if self._exposure.adopted:
                await self._exposure.expose(interface)
            else:
                self._release(interface)
        for interface in there:
            if interface not in held and self._addresses.default_subnet is not None:
                self._addresses.claim_later(EXPOSED_HOST, interface)

    async def expose(self, request: ExposeRequest) -> list[IPv4Interface]:
        """Give the host the requested addresses; without any, one of the default subnet."""
        specs = request.addresses or (AutoAddress(),)
        added: list[IPv4Interface] = []
        self._waiting.append(specs)
        try:
            there = await self._there()
            for spec in specs:
                if isinstance(spec, ManualAddress) and spec.interface not in there:
                    await self._check(spec.interface)
            interfaces = [await self._addresses.obtain(EXPOSED_HOST, spec) for spec in specs]
            if request.hostname is not None:
                await self._names.add(EXPOSED_HOST, request.hostname, [one.ip for one in interfaces])
            await self._addresses.saved()
            await uncancelled(self._add(interfaces, not request.without_masquerade, added))
        except BaseException:
            self._waiting.remove(specs)
            await uncancelled(self._remove_unwanted(added))
            raise
        self._waiting.remove(specs)
        self._addresses.on_changed(EXPOSED_HOST)
        return interfaces

    async def _add(
        self, interfaces: Sequence[IPv4Interface], masquerade: bool, added: list[IPv4Interface]
    ) -> None:
        """Add addresses to the bridge. ``added`` gets those that it did not have."""
        async with self._lock:
            there = await self._there()
            held = {one.ip for one in self._addresses.held_by(EXPOSED_HOST)}
            released = [str(one) for one in interfaces if one.ip not in held]
            if released and self._addresses.default_subnet is not None:
                raise UserError(f"{released[0]} was hidden at the same time; repeat this command", 409)
            for interface in interfaces:
                if interface not in there:
                    added.append(interface)
                await self._exposure.expose(interface, masquerade)

    async def _remove_unwanted(self, added: Sequence[IPv4Interface]) -> None:
        """Remove what a failed request has ``added``, and release what the bridge does not have, unless
        another request wants it."""
        async with self._lock:
            for interface in added:
                try:
                    await self._withdraw(interface)
                except (UserError, OSError) as error:
                    log.error("%s remains an address of this host: %s", interface, error)
            there = await self._there()
            for one in self._addresses.held_by(EXPOSED_HOST):
                wanted = any(self._addresses.matches(one, specs) for specs in self._waiting)
                if one not in there and not wanted:
                    self._release(one)

    async def _check(self, wanted: IPv4Interface) -> None:
        """Raise UserError if the host cannot use this address."""
        if wanted.ip.is_link_local:
            raise UserError(f"{wanted.ip} is a link-local address; choose a private address")
        await route_conflicts.check_exposed(wanted, self._exposure.bridge, self._peers())
        await self._exposure.check_unused(wanted.ip)

    async def hide(self, specs: Sequence[AddressSpec]) -> list[IPv4Interface]:
        """Remove addresses from the host; no specs mean those of the default subnet."""
        return await uncancelled(self._hide(lambda one: self._addresses.matches(one, specs)))

    async def hide_all(self) -> None:
        """Remove all addresses from the host."""
        await self._hide(lambda _: True)

    async def _hide(self, is_meant: Callable[[IPv4Interface], bool]) -> list[IPv4Interface]:
        async with self._lock:
            interfaces = list(filter(is_meant, await self._there()))
            for interface in interfaces:
                await self._withdraw(interface)
        await self._addresses.saved()
        return interfaces

    async def _withdraw(self, interface: IPv4Interface) -> None:
        """Remove an address from the host, and then release it. Raises UserError or OSError.

        As long as the bridge has the address, no container may get it.
        """
        try:
            await self._exposure.hide(interface)
        except (UserError, OSError):
            if interface in await self._there():
                raise
        self._release(interface)

    async def _there(self) -> list[IPv4Interface]:
        """The addresses that the bridge has."""
        return [one.address for one in await self._exposure.exposed()]

    def _release(self, interface: IPv4Interface) -> None:
        self._names.address_gone(EXPOSED_HOST, interface.ip)
        self._addresses.release(EXPOSED_HOST, interface.ip)
