"""Limits the redirection of each container's DNS queries to its *resolvers*: the servers in its resolv.conf.

The daemon cannot know these servers in advance. The file can be read only once the container has a process,
it can change, and a second container in the same network namespace brings its own file. So a query to an
unknown server is redirected too, and waits until the files have been read. If no file lists that server, it
is *foreign*, and later queries to it are not redirected. A container's ``Scope`` has both kinds of servers.

The resolvers stay unknown in a namespace without a file system of its own, and if resolv.conf is a symbolic
link. There, all recursive queries are redirected.

A scope also configures the *passthrough*, by which queries for external names skip the daemon. ``PassTo``
says to which servers they may go. An eBPF program, the ``SuffixFilter``, still redirects the names whose
suffix shows that they may be a container's.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import replace
from ipaddress import IPv4Address, IPv6Address

from tulle.host.concurrency.tasks import uncancelled
from tulle.host.dns.container_resolvers import ALWAYS, Resolvers, Servers, are_podman_defaults, read_servers
from tulle.host.dns.redirect_rules import PassTo, Scope
from tulle.host.dns.suffix_filter import SuffixFilter
from tulle.networks.endpoints import Container, Endpoint

log = logging.getLogger(__name__)

Server = IPv4Address | IPv6Address

Apply = Callable[[Container], Awaitable[None]]
"""Writes a container's current scope into its nftables rules."""


def namespace_of(container: Container) -> str:
    """What identifies a network namespace. All its endpoints share one set of rules."""
    return container.namespace or container.reference


class RedirectScope:
    """Keeps the ``Scope`` of each network namespace, and calls ``apply`` when one has changed."""

    def __init__(self, apply: Apply) -> None:
        self._apply = apply
        self._may_pass_through: Callable[[Container], bool] = lambda container: False
        self._suffix_filter: SuffixFilter | None = None
        self.needs_daemon: Callable[[Container, Servers], bool] = lambda container, resolvers: False
        """Whether these resolvers must not get the container's queries even while no daemon runs, because the
        queries would bypass its internet gateway (``PassTo.NEVER``).
        """
        self._endpoints: dict[str, dict[str, Endpoint]] = {}
        """The endpoints of each namespace, by veth."""
        self._scopes: dict[str, Scope] = {}
        """By namespace; missing if its files were not read yet."""
        self._pending: dict[str, set[Server]] = {}
        """By namespace: the unknown servers of the queries that wait in ``is_foreign``."""
        self._reading = asyncio.Lock()  # held while files are read, and ``_scopes`` is updated from them

    def use_filter(self, suffix_filter: SuffixFilter, may_pass_through: Callable[[Container], bool]) -> None:
        """Turn on the passthrough in the containers for which ``may_pass_through`` is true."""
        self._suffix_filter, self._may_pass_through = suffix_filter, may_pass_through

    def put(self, endpoint: Endpoint) -> None:
        """An endpoint is new, or has changed."""
        self._endpoints.setdefault(namespace_of(endpoint.container), {})[endpoint.veth] = endpoint

    def remove(self, endpoint: Endpoint) -> None:
        namespace = namespace_of(endpoint.container)
        siblings = self._endpoints.get(namespace, {})
        siblings.pop(endpoint.veth, None)
        if not siblings:
            self._endpoints.pop(namespace, None)
            self._scopes.pop(namespace, None)

    def of(self, container: Container) -> Scope | None:
        """The container's scope; None until its files were read."""
        return self._scopes.get(namespace_of(container))

    def resolvers_of(self, container: Container) -> Servers:
        """The container's resolvers; empty if they are not known."""
        scope = self.of(container)
        return (scope and scope.resolvers) or frozenset()

    def search_domains(self) -> set[bytes]:
        return {domain for scope in self._scopes.values() for domain in scope.search}

    def update_passthrough(self, container: Container) -> bool:
        """Ask ``may_pass_through`` again. Returns whether the scope has changed."""
        namespace = namespace_of(container)
        if (former := self._scopes.get(namespace)) is None:
            return False
        self._scopes[namespace] = replace(former, passthrough=self._pass_to(namespace, former.resolvers))
        return self._scopes[namespace] != former

    async def is_foreign(self, container: Container, server: Server) -> bool:
        """Whether a server that a container has asked is none of its resolvers.

        Concurrent calls share one pass over /proc.
        """
        namespace = namespace_of(container)
        if not self._is_classified(namespace, server):
            self._pending.setdefault(namespace, set()).add(server)
            await uncancelled(self._classify_pending())  # finish for all, even if this query is cancelled
        scope = self._scopes.get(namespace)
        return scope is not None and scope.excludes(server)

    def _is_classified(self, namespace: str, server: Server) -> bool:
        """Whether the scope already tells if this server is a resolver or foreign, without reading files."""
        scope = self._scopes.get(namespace)
        if scope is None:
            return False
        may_be_resolver = not scope.excludes(server)  # it is one, or the resolvers are unknown
        # A scope that ``is_full`` can list no more foreign servers, and treats all unknown servers as such.
        return may_be_resolver or server in scope.foreign or scope.is_full

    async def _classify_pending(self) -> None:
        """Decide for the server of each waiting query whether it is a resolver or foreign."""
        async with self._reading:
            pending, self._pending = self._pending, {}
            # The previous holder of the lock may have classified some of them.
            queried = {
                namespace: servers
                for namespace, servers in pending.items()
                if not all(self._is_classified(namespace, server) for server in servers)
            }
            changed = await self._update_scopes(queried)
        await self._apply_to(changed)

    async def read_all(self) -> list[Container]:
        """Read the files of all containers. Returns the containers whose scope has changed."""
        async with self._reading:
            return await self._update_scopes(dict.fromkeys(self._endpoints, ()))

    async def refresh(self) -> None:
        """Read the files of all containers, and update their rules."""
        await self._apply_to(await self.read_all())

    async def reread(self, container: Container) -> None:
        """Read the files of one container, and update its rules."""
        async with self._reading:
            changed = await self._update_scopes({namespace_of(container): ()})
        await self._apply_to(changed)

    async def _apply_to(self, containers: Iterable[Container]) -> None:
        """Update the rules. Callers release ``_reading`` first, so that a new container's first query does
        not wait for the updates of all other containers.
        """
        for container in containers:
            await self._apply(container)

    async def _update_scopes(self, queried: Mapping[str, Collection[Server]]) -> list[Container]:
        """Read the files of some namespaces. Returns the containers whose scope has changed.

        ``queried`` has these namespaces, each with the servers of its waiting queries, if there are any.
        """
        containers = {  # any one container of each namespace that still exists
            namespace: next(iter(self._endpoints[namespace].values())).container
            for namespace in queried
            if namespace in self._endpoints
        }
        if not containers:
            return []
        try:
            references = [container.reference for container in containers.values()]
            found = await asyncio.to_thread(read_servers, references)
        except OSError as error:
            log.info("the DNS servers of containers are not known: %s", error)
            return []
        changed = []
        for namespace, container in containers.items():
            if namespace not in self._endpoints:
                continue  # it was removed while the files were read
            resolvers = found.get(container.reference)
            if resolvers is None and not queried[namespace]:
                continue  # its files cannot be read now, and no query waits for a decision
            scope = self._new_scope(namespace, resolvers, queried[namespace])
            if scope != self._scopes.get(namespace):
                # With the search domain corp.example, a query for db.corp.example may mean the container db.
                if self._suffix_filter is not None:
                    self._suffix_filter.add(scope.search)
                self._scopes[namespace] = scope
                changed.append(container)
        return changed

    def _new_scope(self, namespace: str, found: Resolvers | None, queried: Collection[Server]) -> Scope:
        """``found`` is None if the files could not be read."""
        resolvers = None if found is None else found.servers
        search = frozenset[bytes]() if found is None else found.search  # the search domains
        endpoints = self._endpoints[namespace].values()
        if resolvers is None and any(endpoint.engine.moves_interface for endpoint in endpoints):
            # On a Docker network, the resolver is Docker's embedded server. ``ALWAYS`` includes it: those are
            # the servers that count as listed in every container.
            resolvers = ALWAYS
        former = self._scopes.get(namespace)
        known_foreign = former.foreign if former else ()
        scope = Scope.of(resolvers, [*known_foreign, *queried])
        return replace(scope, search=search, passthrough=self._pass_to(namespace, resolvers))

    def _pass_to(self, namespace: str, resolvers: Servers | None) -> PassTo:
        """The servers that may get this namespace's queries for external names without the daemon.

        ``PassTo.NONE`` and ``NEVER`` both mean no servers. ``NEVER`` holds even while no daemon runs.
        ``ANSWERING`` means the servers that have replied, and were not unreachable since.
        """
        endpoints = list(self._endpoints[namespace].values())
        if resolvers is not None and self.needs_daemon(endpoints[0].container, resolvers):
            return PassTo.NEVER
        if resolvers is None or not self._may_pass_through(endpoints[0].container):
            return PassTo.NONE
        if all(endpoint.engine.moves_interface for endpoint in endpoints):  # only on Docker networks
            return PassTo.ALL
        # The daemon may ask the host's servers in place of Podman's defaults, so it must see these queries.
        return PassTo.NONE if are_podman_defaults(resolvers) else PassTo.ANSWERING
