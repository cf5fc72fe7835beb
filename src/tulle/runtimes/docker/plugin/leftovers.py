"""Garbage-collects the driver's endpoints and addresses that no container has, according to the kernel.

They remain after a crash of Docker or of the daemon. Finding them needs no call to Docker: an endpoint is
*running* if the kernel shows its interface in a container.

Idle addresses, which a user chose and Docker has released, are not collected.
"""

from collections.abc import Awaitable, Callable

from tulle.networks.endpoints import Endpoint
from tulle.runtimes.docker.plugin.network_driver import Driver
from tulle.runtimes.docker.rechecks import INTERVAL

RECHECK_DELAY = 20.0
"""Seconds until the second check after the start of the daemon."""


class Leftovers:
    """Runs a periodic check. An unused address loses its DNS names immediately. Unused endpoints and
    addresses are removed only if the next check finds them too, and Docker has finished the starts that it
    had begun.
    """

    def __init__(self, driver: Driver, engine_is_busy: Callable[[], Awaitable[bool]]) -> None:
        self._engine_is_busy = engine_is_busy
        self._driver, self._ipam = driver, driver.ipam
        self._unclaimed: set[str] = set()
        """Host-side veths of containers whose addresses are not allocated, because our state was lost."""
        self._unused: set[str] | None = None
        """The host-side veths, and the idents of the addresses, that no container had at the last check;
        None before the first."""

    async def take_over(self) -> None:
        """Find out what has happened without a daemon. Call this before Docker can ask for addresses."""
        running, held = await self._driver.running(), self._ipam.held()
        self._unclaimed = {endpoint.veth for endpoint in running if endpoint.addresses[0].ip not in held}
        self.claim(running)
        await self._driver.find_idle_addresses()

    async def remove(self) -> float:
        """Check once. Returns the seconds until the next check. Raises OSError and UserError."""
        # A start in progress may still need what the last check found, so that check is discarded.
        if self._unused and await self._engine_is_busy():
            self._unused = set()
        running = await self._driver.running()
        self.claim(running)
        running_veths = {endpoint.veth for endpoint in running}
        needed = self._driver.needed_addresses(running) | self._ipam.idle
        unused_endpoints = [each for each in self._driver.endpoints() if each.veth not in running_veths]
        unused_addresses = {
            ident: address for address, ident in self._ipam.held().items() if address not in needed
        }
        is_first_check, unused_before = self._unused is None, self._unused or set()
        self._unused = {*(endpoint.veth for endpoint in unused_endpoints), *unused_addresses}
        for endpoint in unused_endpoints:
            if endpoint.veth in unused_before:
                await self._driver.disconnect(endpoint)
        for ident, address in unused_addresses.items():
            if self._ipam.holder(address) != ident:
                continue  # Docker has released it meanwhile
            # Unlike ``needed``, this includes the endpoints that are not running, but still exist.
            is_needed = address in self._driver.needed_addresses(self._driver.endpoints())
            if ident in unused_before and not is_needed:
                await self._ipam.free(address)
            else:
                await self._ipam.remove_names(ident)
        return RECHECK_DELAY if is_first_check else INTERVAL

    def claim(self, running: list[Endpoint]) -> None:
        """Allocate the addresses of the ``_unclaimed`` endpoints again, once their networks are known."""
        for endpoint in running:
            if endpoint.veth in self._unclaimed and not endpoint.lacks_network:
                self._unclaimed.remove(endpoint.veth)
                self._ipam.adopt(endpoint)
