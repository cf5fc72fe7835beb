"""Limits the redirection in each container to the servers in its resolv.conf.

The file can be read only when the container has a process. So a new container's queries are all redirected,
and the first one waits until the file is read. Later changes of the file are found by ``refresh``.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from ipaddress import IPv4Address, IPv6Address

from tulle.host.dns.container_resolvers import ALWAYS, Servers, read_servers
from tulle.host.tasks import uncancelled
from tulle.networks.endpoints import Container, Endpoint

log = logging.getLogger(__name__)

FLOW_TIMEOUT = 180.0
"""Seconds for which conntrack may keep redirecting an idle flow that began before the file was read."""

Apply = Callable[[Container, Servers | None], Awaitable[None]]
"""Redirects only a container's queries to these servers; None: all."""


class RedirectScope:
    """What is known of the resolvers of all containers, by host-side veth."""

    def __init__(self, apply: Apply) -> None:
        self._apply = apply
        self._servers: dict[str, Servers | None] = {}
        """Missing: the file was not read yet. None: it cannot be known."""
        self._endpoints: dict[str, Endpoint] = {}
        self._foreign_until: dict[str, float] = {}
        self._reading = asyncio.Lock()
        self._asking: set[str] = set()
        self._unapplied: set[str] = set()
        """The veths whose rules do not have their ``_servers`` yet."""
        self.unverified: set[bytes] = set()
        """The packed addresses of clients whose redirected queries may be for other servers."""

    def put(self, endpoint: Endpoint, sources: Iterable[IPv4Address | IPv6Address]) -> None:
        """An endpoint is new, or has changed. Its queries come from ``sources``."""
        self._endpoints[endpoint.veth] = endpoint
        self.unverified.update(source.packed for source in sources)

    def remove(self, veth: str, sources: Iterable[IPv4Address | IPv6Address]) -> None:
        for by_veth in (self._endpoints, self._servers, self._foreign_until):
            by_veth.pop(veth, None)
        self.unverified.difference_update(source.packed for source in sources)

    def servers_of(self, veth: str) -> Servers | None:
        """The servers for an endpoint's rules; None: all."""
        return self._servers.get(veth)

    def is_foreign(self, endpoint: Endpoint, client: bytes, server: IPv4Address | IPv6Address | None) -> bool:
        """Whether a query of an ``unverified`` client was meant for a server that is not its resolver.

        Call ``learn`` first. ``server`` None: it is ours, or does not matter.
        """
        servers, now = self._servers.get(endpoint.veth), time.monotonic()
        if servers is not None and server is not None and server not in servers:
            self._foreign_until[endpoint.veth] = now + FLOW_TIMEOUT
            self.unverified.add(client)
            return True
        if now >= self._foreign_until.get(endpoint.veth, 0.0) and endpoint.veth not in self._unapplied:
            self.unverified.discard(client)
        return False

    async def learn(self, endpoint: Endpoint) -> Servers | None:
        """The servers of a container that has sent a query. Concurrent calls share one pass over /proc."""
        if endpoint.veth not in self._servers:
            self._asking.add(endpoint.veth)
            async with self._reading:
                asking, self._asking = {*self._asking, endpoint.veth}, set()
                changed = await self._read(asking.difference(self._servers), have_started=True)
            await self._apply_to(changed)
        return self._servers.get(endpoint.veth)

    async def read_all(self, skipped: Collection[str] = ()) -> list[Endpoint]:
        """Read the files of all containers, except at the ``skipped`` veths. Returns those with a change."""
        async with self._reading:
            return await self._read(set(self._endpoints).difference(skipped), have_started=False)

    async def refresh(self, skipped: Collection[str] = ()) -> None:
        """``read_all``, and change the rules."""
        await self._apply_to(await self.read_all(skipped))

    async def _apply_to(self, endpoints: Collection[Endpoint]) -> None:
        """Without the lock, so that the first query of a container does not wait for all others."""
        self._unapplied.update(endpoint.veth for endpoint in endpoints)

        async def apply() -> None:
            for endpoint in endpoints:
                if endpoint.veth in self._servers:
                    await self._apply(endpoint.container, self._servers[endpoint.veth])
                self._unapplied.discard(endpoint.veth)

        if endpoints:
            await uncancelled(apply())  # a query is cancelled if its client has too many

    async def _read(self, veths: Iterable[str], have_started: bool) -> list[Endpoint]:
        endpoints, changed = list(filter(None, map(self._endpoints.get, veths))), []
        if not endpoints:
            return []
        try:
            found = await asyncio.to_thread(
                read_servers, {endpoint.container.reference for endpoint in endpoints}
            )
        except OSError as error:
            log.info("the DNS servers of containers are not known: %s", error)
            return []
        for endpoint in endpoints:
            veth, servers = endpoint.veth, found.get(endpoint.container.reference)
            is_known = veth in self._servers
            if veth not in self._endpoints or not (servers or is_known or have_started):
                continue
            if servers is None and endpoint.engine.moves_interface:
                servers = ALWAYS
            before, self._servers[veth] = self._servers.get(veth), servers
            if before != servers:
                changed.append(endpoint)
        return changed
