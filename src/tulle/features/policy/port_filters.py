"""Applies allow rules to Docker's ``ports``, and on networks of other drivers, such as a bridge.

That traffic does not pass tulle's veth. So each container with rules gets an nftables table in its network
namespace, the *filter* (``host/containers/port_filter.py``), which this module keeps up to date. A container
gets the filter even without such a network, because the engine can connect one without asking tulle.

The filter treats the clients of ``ports`` as ``outside``, except at ports that are bound only to the host's
loopback address. A container on a shared bridge needs a rule with its name (``neighbours``) or its address.
A network's default deny creates no filter, because the user has asked for the port or the second network.

While Docker starts a container that may need the filter, the container is *held*: its table drops new
connections until Docker has described the container. Podman's rules are known before the start, but Podman
may connect its bridge after tulle's network. That bridge accepts nothing until the filter is written again.
"""

import time
from collections.abc import Callable
from functools import partial
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.core.containers import Containers
from tulle.core.containers.inventory import ContainerInfo, Interface, Runtime
from tulle.errors import UserError
from tulle.features.policy.effective_rules import Access
from tulle.features.policy.enforcer import PolicyEnforcer, Reset
from tulle.features.policy.neighbours import neighbours_of
from tulle.host.concurrency.keyed_lock import KeyedLock
from tulle.host.concurrency.rechecks import Rechecks
from tulle.host.containers import netns_lookup, port_filter
from tulle.names.projects import Project
from tulle.networks.container_reference import AttachmentId
from tulle.networks.endpoints import DOCKER_NETWORK, Change, Container, Endpoint
from tulle.networks.port_ranges import PortRanges, port_ranges
from tulle.resources.policy import OtherAccess, Rule, Rules, restricted_ports

MIN_INTERVAL, MAX_INTERVAL = 1.0, 30.0
"""Seconds until the filter of a privileged container is written again. Such a container can flush its
firewall, mostly in its entrypoint, so the interval grows with the container's age."""


class _Hold(NamedTuple):
    """The table of a held container, which drops new connections to these ports."""

    ports: PortRanges | None
    """None: all ports."""


class _Filter(NamedTuple):
    """What a filter was written for. It must be written again when any of these fields changes."""

    access: OtherAccess
    interfaces: tuple[Interface, ...]
    """The container's interfaces according to Docker, with their addresses."""
    veths: frozenset[int]
    """The indexes of its host-side veths, because ``container attach`` adds interfaces without Docker."""


_Table = _Hold | _Filter | None
"""None: the container has no table."""


class PortFilters:
    """Writes and removes the table of each container. ``bridge`` is the name of tulle's bridge."""

    def __init__(
        self,
        containers: Containers,
        enforcer: PolicyEnforcer,
        bridge: str,
        project_of: Callable[[Endpoint], Project],
    ) -> None:
        self._project_of = project_of
        self._endpoints, self._inventory = containers.endpoints, containers.inventory
        self._enforcer, self._bridge = enforcer, bridge
        self._rechecks = Rechecks("the allow rules for the `ports` and other networks of")
        self._locks = KeyedLock()
        self._joined: dict[str, _Hold | None] = {}
        """The host-side veths that Docker has connected under this daemon, each with its hold; None if it
        needs no hold. An entry stays until its endpoint is removed, even after a filter has replaced the
        hold."""
        self._written: dict[str, _Table] = {}
        """The last table written to each network namespace. A namespace that is missing here may still have a
        previous daemon's table."""
        self._on_networks: dict[str, tuple[Container, frozenset[str]]] = {}
        """By network namespace: the containers with a filter, and the IDs of their other networks."""
        self._since: dict[str, float] = {}  # by namespace: when a privileged container got its filter

    async def stop(self) -> None:
        await self._rechecks.stop()

    async def hold(self, veth: str, ports: PortRanges) -> None:
        """Hold a container that Docker is connecting, if it may need the filter. Raises OSError.

        ``ports`` are its public ports, if any. Before Docker 28, the container has no network namespace yet,
        so ``endpoint_changed`` writes the table when the namespace appears.
        """
        endpoint = self._endpoints.at(veth)
        if endpoint is None:
            return
        # Docker does not tell which container this is. So ``starting`` judges by all that it might be.
        if self._enforcer.starting.may_have_rules_and_other_networks():
            self._joined[veth] = _Hold(ports=None)
        elif ports and self._enforcer.starting.may_have_rules():
            self._joined[veth] = _Hold(ports)
        else:
            self._joined[veth] = None
        if self._joined[veth] and endpoint.container.namespace:
            await self._write(endpoint.container)

    async def protect(self, endpoint: Endpoint, planned: Rules | Reset | None = None) -> None:
        """Write the filter immediately, for a Podman container that starts, or for a command.

        ``planned``: the command's rules, which are not stored yet; ``Reset`` stands for the label's rules. If
        the command then fails, ``catch_up`` restores the previous filter. Raises UserError.
        """
        namespace = endpoint.container.namespace
        if not namespace:
            return
        if not self._access_at(endpoint, planned) and not self._written.get(namespace):
            return  # it needs no table, and has none to remove
        try:
            await self._write(endpoint.container, planned=planned)
        except OSError as error:
            raise UserError(
                f"the allow rules cannot be applied to the published ports and other networks: {error}", 500
            ) from None

    def endpoint_changed(self, change: Change) -> None:
        for endpoint in change.endpoints:
            self.refresh(endpoint)
        if change.after is None:
            self._joined.pop(change.endpoints[0].veth, None)

    def refresh(self, endpoint: Endpoint) -> None:
        """Check a container's table soon, because its rules, its ports or its networks may have changed."""
        container = self._inventory.of(endpoint)
        if endpoint.veth in self._joined:
            may_be_held = self._joined[endpoint.veth] is not None
        else:  # a previous daemon may have stopped before it could release the container
            may_be_held = endpoint.engine == DOCKER_NETWORK
        needs_check = may_be_held or (
            container is not None
            and (container.has_port_bindings or container.public_ports or self._has_rules(endpoint))
        )
        namespace = endpoint.container.namespace
        if namespace and (needs_check or namespace in self._written):
            self._rechecks.request(self._check, endpoint.container.reference, namespace)

    def neighbour_changed(self, *states: ContainerInfo | None) -> None:
        """A container has changed. The rules of other containers on its bridges may name it."""
        networks = {interface.network_id for each in states if each for interface in each.interfaces}
        for container, others in self._on_networks.values():
            if not others.isdisjoint(networks):
                self._rechecks.request(self._check, container.reference, container.namespace)

    def projects_changed(self) -> None:
        for container, _ in self._on_networks.values():
            self._rechecks.request(self._check, container.reference, container.namespace)

    async def catch_up(self) -> None:
        """Make all tables match the stored rules, before a command returns.

        An error may concern an unrelated container, so it does not fail the command. That container's check
        retries the write, and reports the error in ``status``.
        """
        for endpoint in list(self._endpoints):
            if endpoint.container.namespace in self._written:
                try:
                    await self._write(endpoint.container)
                except UserError, OSError:
                    self.refresh(endpoint)

    def restricted_at(self, endpoint: Endpoint) -> PortRanges:
        """The public ``ports`` of an endpoint's container that refuse some external clients."""
        container, decision = self._inventory.of(endpoint), self._enforcer.decision_for_ports(endpoint)
        if container is None or decision.access is not Access.BY_RULES:
            return ()
        return restricted_ports(decision.rules, container.public_ports)

    def has_other_networks(self, endpoint: Endpoint) -> bool:
        """Whether the engine has also connected an endpoint's container to a network of another driver."""
        if (container := self._inventory.of(endpoint)) is None:
            return False
        if container.runtime is Runtime.PODMAN:  # its interfaces are not known, so count its networks
            # ``routed``: the endpoint comes from tulle's CNI or netavark plugin, not from `container attach`.
            on_tulle = [each for each in self._inventory.endpoints_of(container) if each.engine.routed]
            return len(container.networks) > len(on_tulle)
        return bool(self._other_networks(container))

    def _other_networks(self, container: ContainerInfo) -> frozenset[str]:
        """The IDs of a Docker container's networks of other drivers."""
        connected = (each for each in container.interfaces if each.address or each.mac)
        return frozenset(each.network_id for each in connected if not self._endpoints.at(each.veth))

    def _has_rules(self, endpoint: Endpoint) -> bool:
        return self._enforcer.decision_for_ports(endpoint).access is Access.BY_RULES

    def _access_at(self, endpoint: Endpoint, planned: Rules | Reset | None) -> OtherAccess | None:
        """Who may connect over other networks and ``ports``; None: everybody, or it is not known."""
        container = self._inventory.of(endpoint)
        decision = self._enforcer.decision_for_ports(endpoint, planned)
        if container is None or decision.access is not Access.BY_RULES:
            return None
        # The public ports are the bound ports that are not only on the host's loopback address.
        on_loopback = port_ranges(_numbers(container.bound_ports) - _numbers(container.public_ports))
        if not (networks := self._other_networks(container)):
            return OtherAccess(decision.rules, (), on_loopback)
        services = self._project_of(endpoint).names
        neighbours = neighbours_of(
            container,
            decision.rules,
            networks,
            containers=(each for each in self._inventory if each.id != container.id),
            project_services=services,
            is_admitted=partial(self._admits_on_tulle, container),
        )
        return OtherAccess(decision.rules, neighbours, on_loopback)

    def _admits_on_tulle(self, server: ContainerInfo, client: ContainerInfo, rule: Rule) -> bool:
        """Whether a rule admits a client on a tulle network that it shares with the server."""

        def admits(own: Endpoint, address: IPv4Address) -> bool:
            if (subnet := rule.subnet) is not None:
                return address in subnet
            return int(address) in self._enforcer.addresses(own, name=rule.who)

        return any(
            admits(own, address.ip)
            for own in self._inventory.endpoints_of(server)
            for theirs in self._inventory.endpoints_of(client)
            if theirs.network == own.network
            for address in theirs.addresses
        )

    async def _check(self, reference: str, namespace: str) -> float | None:
        """Update a container's table. Returns the seconds until the next check, if it needs one."""
        container = Container(AttachmentId(""), namespace, reference)  # only its namespace matters
        endpoints = self._endpoints.beside(container)  # all endpoints in that namespace
        is_privileged = not any(map(self._inventory.is_unprivileged, endpoints))
        await self._write(container, again=is_privileged)
        if not self._endpoints.beside(container):  # it has exited or was disconnected
            self._written.pop(namespace, None)
            self._since.pop(namespace, None)
            self._on_networks.pop(namespace, None)
        elif is_privileged and isinstance(self._written.get(namespace), _Filter):
            age = time.monotonic() - self._since.setdefault(namespace, time.monotonic())
            return min(max(age / 2, MIN_INTERVAL), MAX_INTERVAL)
        return None

    async def _write(
        self, container: Container, again: bool = False, planned: Rules | Reset | None = None
    ) -> None:
        """Give a container the table that it should have. ``again``: write it even if it seems unchanged."""
        async with self._locks.of(namespace := container.namespace):
            endpoints = self._endpoints.beside(container)
            if any(endpoint.veth in self._joined for endpoint in endpoints):
                # Docker has connected it under this daemon, and a new namespace has no table.
                self._written.setdefault(namespace, None)
            described = [
                (endpoint, info)
                for endpoint in endpoints
                if (info := self._inventory.of(endpoint)) is not None and self._is_described(endpoint, info)
            ]
            wanted: _Table = None  # stays None if the container has no endpoints left
            if described:  # the rules are known: it gets the filter, if it has any
                first_endpoint, first_info = described[0]  # all endpoints share one table
                access = self._access_at(first_endpoint, planned)
                veths = frozenset(endpoint.index for endpoint in endpoints)
                wanted = _Filter(access, first_info.interfaces, veths) if access else None
                self._on_networks.pop(namespace, None)
                if access and (networks := self._other_networks(first_info)):
                    self._on_networks[namespace] = container, networks
            elif endpoints:  # the rules are not known yet: it gets its hold, unless it has a table already
                holds = (self._joined.get(endpoint.veth) for endpoint in endpoints)
                wanted = next(filter(None, holds), None)
                if wanted is None or self._written.get(namespace) is not None:
                    return  # the table stays as it is until the rules are known
            is_current = namespace in self._written and self._written[namespace] == wanted
            if not is_current or (again and wanted):
                await self._apply(container, wanted)
                self._written[namespace] = wanted

    def _is_described(self, endpoint: Endpoint, container: ContainerInfo) -> bool:
        """Whether the engine has reported the container as running, and its rules are known."""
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


def _numbers(ranges: PortRanges) -> set[tuple[str, int]]:
    return {(protocol, port) for protocol, first, last in ranges for port in range(first, last + 1)}
