"""The list of the endpoints on tulle's bridge, with the locks of their containers.

Each change of the list is passed on as ``endpoint_events``. ``put`` and ``forget`` change only the list;
``describe`` also stores an endpoint in its veth's alias, from which the next daemon takes it over. An
endpoint whose veth has disappeared stays listed, with ``index`` 0.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

from tulle.host.concurrency.keyed_lock import KeyedLock
from tulle.host.concurrency.rechecks import Rechecks
from tulle.host.concurrency.tasks import Tasks
from tulle.host.containers import ipv6_addresses, veth
from tulle.host.containers.endpoint_events import EndpointEvents
from tulle.host.containers.veth import VethConfig
from tulle.networks.endpoints import Change, Endpoint, Endpoints

_SYSCTL_DELAY = 2.0
"""Seconds after which the runtime of a container has applied the sysctls that its user wants."""


class EndpointRegistry:
    """Keeps the list of endpoints. Only the subclass ``Veths`` changes their interfaces."""

    def __init__(self, config: VethConfig) -> None:
        self.endpoints = Endpoints()
        self.events = EndpointEvents()
        self.config = replace(config, events=self.events)
        self.locks = KeyedLock()
        """The lock of each container. Hold it to change the container's endpoints. Its key,
        ``Endpoint.lock``, is the container's ID, or the host-side veth while the ID is unknown."""
        self.tasks = Tasks()
        self.rechecks = Rechecks("the interface of the container at")  # retries failed work, by veth

    @property
    def bridge(self) -> str:
        return self.config.bridge

    @property
    def gateway_mac(self) -> str | None:
        """The MAC address of the bridge, if the host can be the gateway of containers."""
        return self.config.resolver_mac

    @property
    def has_gateway(self) -> bool:
        """Whether the host can be the default gateway of containers, at the address of its DNS server."""
        return self.config.resolver is not None

    # -- locks and background work -------------------------------------------------------------------------

    @asynccontextmanager
    async def locked(self, veth_name: str) -> AsyncIterator[Endpoint | None]:
        """Lock the container at a veth. Yields the veth's current endpoint; None if it is gone by then."""
        known = self.endpoints.at(veth_name)
        async with self.locks.of(known.lock if known is not None else veth_name):
            yield self.endpoints.at(veth_name)

    async def each(self, veth_names: Iterable[str], work: Callable[[Endpoint], Awaitable[None]]) -> None:
        """Do this work for the endpoints at these veths, with the lock of each. An endpoint whose veth tulle
        still has to recreate (``lacks_interface``) is skipped.

        The holder of a lock may wait indefinitely for an address, so this does not wait for locks: an
        endpoint that is locked now is handled in the background.
        """

        async def do(veth_name: str) -> None:
            async with self.locked(veth_name) as endpoint:
                if endpoint is not None and not endpoint.lacks_interface:
                    await work(endpoint)

        for veth_name in veth_names:
            known = self.endpoints.at(veth_name)
            if known is not None and self.locks.taken(known.lock):
                self.tasks.spawn(do(veth_name))
            else:
                await do(veth_name)

    async def finish(self) -> None:
        """Wait for the background work, such as the deletion of disconnected containers' veths."""
        await self.tasks.finish()

    # -- changes of the list -------------------------------------------------------------------------------

    def put(self, endpoint: Endpoint) -> None:
        """Add an endpoint to the list, or replace what is known of it. Its interface stays as it is."""
        self._publish(self.endpoints.put(endpoint))

    async def describe(self, endpoint: Endpoint) -> None:
        """Like ``put``, and also write the endpoint to its veth's alias. Raises OSError and UserError."""
        self.put(endpoint)
        await veth.describe(endpoint, self.bridge)

    def forget(self, veth_name: str) -> None:
        """Remove an endpoint from the list, because its interface no longer exists."""
        self._publish(self.endpoints.remove(veth_name))

    def _publish(self, change: Change) -> None:
        if change.before != change.after:
            for handler in self.events.changed:
                handler(change)

    # -- what other processes have changed -----------------------------------------------------------------

    def report_interference(self, endpoint: Endpoint) -> None:
        """Tell the subscribers that another process has changed this veth, so that they repair it."""
        for handler in self.events.disturbed:
            handler(endpoint)

    def check(self) -> None:
        """Mark the endpoints whose veth has disappeared. If the links cannot be listed, nothing changes."""
        try:
            names = dict(socket.if_nameindex())
        except OSError:
            return
        for endpoint in self.endpoints:
            if endpoint.index and names.get(endpoint.index) != endpoint.veth:
                self.put(replace(endpoint, index=0))

    def _mark_gone(self, index: int) -> None:
        """Like ``check``, for the veth with this interface index. ``Veths`` calls it."""
        endpoint = self.endpoints.with_index(index)
        if endpoint is not None:
            self.put(replace(endpoint, index=0))

    async def check_ipv6(self, veth_name: str = "") -> None:
        """Update ``Endpoint.ipv6``, because other processes can turn IPv6 off. "" means all veths."""
        chosen = [self.endpoints.at(veth_name)] if veth_name else self.endpoints
        checked = [endpoint for endpoint in chosen if endpoint is not None]
        for before, after in zip(checked, await self._with_ipv6(checked), strict=True):
            if before is not after and self.endpoints.at(after.veth) is before:  # not replaced meanwhile
                self.put(after)

    def check_ipv6_later(self, veth_name: str) -> None:
        """Schedule ``check_ipv6``, because a runtime may apply a container's sysctls after connecting it."""
        loop = asyncio.get_running_loop()
        loop.call_later(_SYSCTL_DELAY, lambda: self.tasks.spawn(self.check_ipv6(veth_name)))

    async def _with_ipv6(self, endpoints: Sequence[Endpoint]) -> Sequence[Endpoint]:
        """These endpoints with ``ipv6`` read from the kernel. Unchanged endpoints stay the same objects."""
        if not self.config.ipv6 or not endpoints:
            return endpoints
        return await asyncio.to_thread(ipv6_addresses.current, endpoints)
