"""Keeps the filter of ``ports`` on bridges (``host/containers/port_filter.py``) up to date in each container.

For a container with allow rules, the clients of its ``ports`` are ``outside``, except at ports that are bound
only to the loopback. A network's default deny does not apply there: the port itself is the user's request.

A starting container that may have rules is *held*: its ports accept nothing until Docker has described it.
Podman's rules are known before the start, but it may connect its bridge after tulle's network. The ports then
accept nothing until the filter is written again, as for a privileged container.
"""

import time
from functools import partial
from typing import NamedTuple

from tulle.core.containers import Containers
from tulle.core.containers.inventory import ContainerInfo, Interface
from tulle.errors import UserError
from tulle.features.policy.effective_rules import Access
from tulle.features.policy.enforcer import PolicyEnforcer, Reset
from tulle.host.concurrency.keyed_lock import KeyedLock
from tulle.host.concurrency.rechecks import Rechecks
from tulle.host.containers import netns_lookup, port_filter
from tulle.networks.endpoints import Change, Container, Endpoint
from tulle.networks.port_ranges import PortRanges
from tulle.resources.policy import PortAccess, Rules, port_access

MIN_INTERVAL, MAX_INTERVAL = 1.0, 30.0
"""Seconds until the filter of a privileged container is written again. Such a container can flush its
firewall, mostly in its entrypoint, so the interval grows with the container's age."""


class _Hold(NamedTuple):
    ports: PortRanges


class _Filter(NamedTuple):
    access: PortAccess
    interfaces: tuple[Interface, ...]
    """The table has the container's addresses on Docker's bridges, so it is outdated when these change."""
    veths: frozenset[int]
    """It also lists the container's interfaces, which ``container attach`` can add without Docker."""


_Table = _Hold | _Filter | None


class PortFilters:
    """``bridge`` is the name of tulle's bridge."""

    def __init__(self, containers: Containers, enforcer: PolicyEnforcer, bridge: str) -> None:
        self._endpoints, self._inventory = containers.endpoints, containers.inventory
        self._enforcer, self._bridge = enforcer, bridge
        self._rechecks = Rechecks("the allow rules for the `ports` of")
        self._locks = KeyedLock()
        self._joined: dict[str, _Hold | None] = {}
        """By host-side veth: whether a starting container with ports is to be held."""
        self._written: dict[str, _Table] = {}
        """By network namespace. A missing one may have the table of a previous daemon."""
        self._since: dict[str, float] = {}  # when each of these namespaces was first seen

    async def stop(self) -> None:
        await self._rechecks.stop()

    async def hold(self, veth: str, ports: PortRanges) -> None:
        """Docker is connecting a container with these public ports, and waits. Raises OSError.

        Before Docker 28, there is no namespace yet, and ``endpoint_changed`` follows when it appears.
        """
        endpoint = self._endpoints.at(veth)
        if endpoint is None:
            return
        self._joined[veth] = _Hold(ports) if ports and self._enforcer.awaits_docker() else None
        if self._joined[veth] and endpoint.container.namespace:
            await self._write(endpoint.container)

    async def protect(self, endpoint: Endpoint, planned: Rules | Reset | None = None) -> None:
        """Write the filter now: while Podman starts a container, or before the ``planned`` rules of a command
        are stored. If they never are, ``catch_up`` restores the filter. Raises UserError."""
        namespace = endpoint.container.namespace
        if not namespace or not (self.access_at(endpoint, planned) or self._written.get(namespace)):
            return
        try:
            await self._write(endpoint.container, planned=planned)
        except OSError as error:
            raise UserError(
                f"the allow rules cannot be applied to the published ports: {error}", 500
            ) from None

    def endpoint_changed(self, change: Change) -> None:
        for endpoint in change.endpoints:
            self.refresh(endpoint)
        if change.after is None:
            self._joined.pop(change.endpoints[0].veth, None)

    def refresh(self, endpoint: Endpoint) -> None:
        """The rules, the ports or the networks of an endpoint's container may have changed."""
        container = self._inventory.of(endpoint)
        has_ports = self._joined.get(endpoint.veth) or (
            container is not None and (container.has_port_bindings or container.public_ports)
        )
        namespace = endpoint.container.namespace
        if namespace and (has_ports or namespace in self._written):
            self._rechecks.request(self._check, endpoint.container.reference, namespace)

    async def catch_up(self) -> None:
        """Apply the stored rules before a command returns. An error may be another container's, so it does
        not fail the command: the container's check retries, and reports it in ``status``."""
        for endpoint in list(self._endpoints):
            if endpoint.container.namespace in self._written:
                try:
                    await self._write(endpoint.container)
                except UserError, OSError:
                    self.refresh(endpoint)

    def access_at(self, endpoint: Endpoint, planned: Rules | Reset | None = None) -> PortAccess | None:
        """Who may use the public ports of an endpoint's container; None: everybody, or it is not known."""
        container = self._inventory.of(endpoint)
        decision = self._enforcer.decision_for_ports(endpoint, planned)
        if container is None or decision.access is not Access.BY_RULES:
            return None
        return port_access(decision.rules, container.public_ports)

    async def _check(self, reference: str, namespace: str) -> float | None:
        container = Container("", namespace, reference)
        endpoints = self._endpoints.beside(container)
        is_privileged = not any(map(self._inventory.is_unprivileged, endpoints))
        await self._write(container, again=is_privileged)
        if not self._endpoints.beside(container):
            self._written.pop(namespace, None)
            self._since.pop(namespace, None)
        elif is_privileged and isinstance(self._written.get(namespace), _Filter):
            age = time.monotonic() - self._since.setdefault(namespace, time.monotonic())
            return min(max(age / 2, MIN_INTERVAL), MAX_INTERVAL)
        return None

    async def _write(
        self, container: Container, again: bool = False, planned: Rules | Reset | None = None
    ) -> None:
        """Make a namespace's table the wanted one. ``again``: even if this daemon has written it before."""
        async with self._locks.of(namespace := container.namespace):
            endpoints = self._endpoints.beside(container)
            if any(endpoint.veth in self._joined for endpoint in endpoints):
                self._written.setdefault(namespace, None)  # the namespace is new
            described = [
                (endpoint, info)
                for endpoint in endpoints
                if (info := self._inventory.of(endpoint)) is not None and self._is_described(endpoint, info)
            ]
            wanted: _Table = None
            if described:
                access = self.access_at(described[0][0], planned)
                veths = frozenset(endpoint.index for endpoint in endpoints)
                wanted = access and _Filter(access, described[0][1].interfaces, veths)
            elif endpoints:
                wanted = next(filter(None, (self._joined.get(endpoint.veth) for endpoint in endpoints)), None)
                if wanted is None or self._written.get(namespace) is not None:
                    return  # it stays as it is until the rules are known
            if namespace not in self._written or self._written[namespace] != wanted or (again and wanted):
                await self._apply(container, wanted)
                self._written[namespace] = wanted

    def _is_described(self, endpoint: Endpoint, container: ContainerInfo) -> bool:
        decision = self._enforcer.decision_for_ports(endpoint)
        return container.runs and decision.access is not Access.NOT_KNOWN_YET

    async def _apply(self, container: Container, table: _Table) -> None:
        try:
            if table is None:
                await netns_lookup.run_inside(container, port_filter.remove)
            elif isinstance(table, _Hold):
                await netns_lookup.run_inside(container, partial(port_filter.hold, table.ports))
            else:
                work = partial(port_filter.apply, access=table.access, tulle_bridge=self._bridge)
                await netns_lookup.run_with_netlink(container, work)
        except UserError as error:
            if not netns_lookup.means_gone(error):
                raise
