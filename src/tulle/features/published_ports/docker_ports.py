"""Forwards the IPv6 clients of Docker's ``ports`` to containers on tulle networks with ``enable_ipv6``.

Docker publishes these ports through ``docker_gwbridge``, which has no IPv6 (``createGWNetwork`` in moby 28's
libnetwork). Its proxy would serve IPv6 clients from that bridge's private address, which servers often trust.
With DNAT, the container sees the clients' own addresses.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address

from tulle.core.containers import port_mappings
from tulle.core.containers.inventory import ContainerInfo, Inventory
from tulle.core.core import Core
from tulle.core.feature import Feature
from tulle.core.requests import Published
from tulle.host.concurrency.checks import Check
from tulle.host.firewall.published_ports import move_udp_clients, table
from tulle.host.firewall.tables import DOCKER_PORTS
from tulle.host.reconcile.reconciler import Difference
from tulle.networks.endpoints import Change, Endpoint
from tulle.networks.ranking import ranked
from tulle.resources.policy import OUTSIDE, NoPolicy, Rules, admits_outside
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Backend
from tulle.resources.unapplied import Unapplied

_PRIORITY = -98
"""After Docker's own DNAT, which takes precedence if the container is also on a bridge with IPv6."""
_POLICY_INTERVAL = 2.0
"""Seconds between checks while containers have such ports: a command may change their allow rules."""

Mappings = Mapping[IPv4Address, Sequence[Published]]
"""The ports of each container, by its IPv4 address, from which its IPv6 address is derived."""


class DockerIpv6Ports(Feature):
    """Keeps the nftables table with these DNAT rules.

    Packets that take this DNAT arrive at the container's tulle veth, where its network policy applies.
    Connections through Docker's proxy skip some of that policy, such as a network's default deny, and
    ``rules_at`` returns the skipped rules. A port gets the DNAT only if these rules admit ``outside``.
    Otherwise it stays with Docker's proxy, so that no client loses access.
    """

    def __init__(self, core: Core, rules_at: Callable[[Endpoint], Rules | NoPolicy]) -> None:
        self._core, self._rules_at = core, rules_at
        self._table = core.kernel.tables.own(DOCKER_PORTS[6])  # the table for IPv6
        self._check = Check("the list of Docker's IPv6 ports", self._reconcile)
        self._in_kernel: Mappings | None = None  # None: unknown, so the next check writes the table
        self._has_ports = False  # some container has ``ipv6_ports``, even if none of them gets the DNAT
        self._left_to_proxy: list[Unapplied] = []  # a warning for each port whose policy prevents the DNAT

    async def start(self) -> None:
        self._core.kernel.reconciler.add(self)
        self._core.runner.spawn(self._check.run())

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> None:
        if any(container is not None and container.ipv6_ports for container in (before, after)):
            self._check.request()

    def endpoint_changed(self, change: Change) -> None:
        if self._has_ports:
            self._check.request()

    def unapplied(self) -> list[Unapplied]:
        return self._left_to_proxy

    async def differences(self, complete: bool) -> list[Difference]:
        """For the kernel's reconciler: how the table differs from what was written."""
        return await self._table.differences(complete, self._restore)

    async def _restore(self) -> None:
        """Repair such a difference, by writing the table again."""
        self._in_kernel = None
        await self._check.catch_up()

    async def _reconcile(self) -> float | None:
        """Update the table. Returns the seconds until the next check; None to wait for a request."""
        wanted: dict[IPv4Address, list[Published]] = {}
        self._has_ports, self._left_to_proxy = False, []
        for container in self._core.inventory.active():
            self._has_ports |= bool(container.ipv6_ports)
            if (endpoint := _ipv6_endpoint(container, self._core.inventory)) is None:
                continue
            for port in container.ipv6_ports:
                numbers = range(port.container_port, port.container_port + port.range)
                if admits_outside(self._rules_at(endpoint), port.protocol, numbers):
                    wanted.setdefault(endpoint.addresses[0].ip, []).append(port)
                else:
                    self._left_to_proxy.append(_hidden_clients_warning(container, port))
        if wanted != self._in_kernel:
            await self._write(wanted)
        return _POLICY_INTERVAL if self._has_ports else None

    async def _write(self, wanted: Mappings) -> None:
        forwards = [
            forward
            for address, ports in wanted.items()
            for port in ports
            for forward in port_mappings.forwards_of(port, address, version=6)
        ]
        commands = table(forwards, DOCKER_PORTS[6], _PRIORITY) if forwards else []
        await asyncio.to_thread(self._table.write, commands)
        before, self._in_kernel = self._in_kernel or {}, wanted
        # UDP clients keep their conntrack entry, so delete the entries that go to no current backend. A port
        # that is no longer wanted has no backend at all.
        backends: dict[Port, list[Backend]] = {port: [] for port, _ in _backends(before)}
        backends |= {port: [backend] for port, backend in _backends(wanted)}
        await move_udp_clients(backends)


def _ipv6_endpoint(container: ContainerInfo, inventory: Inventory) -> Endpoint | None:
    """The endpoint that gets a container's IPv6 clients: its first with egress and ``enable_ipv6``.

    The highest ``gw_priority`` comes first (``ranked``). ``endpoint.ipv6`` does not suffice: without
    ``enable_ipv6``, the container's server may listen on IPv4 only.
    """
    with_enable_ipv6 = {interface.veth for interface in container.interfaces if interface.has_ipv6}
    endpoints = ranked(inventory.endpoints_of(container), container.ranks) if container.ipv6_ports else ()
    usable = (endpoint for endpoint in endpoints if endpoint.ipv6 and endpoint.has_egress)
    return next((endpoint for endpoint in usable if endpoint.veth in with_enable_ipv6), None)


def _hidden_clients_warning(container: ContainerInfo, port: Published) -> Unapplied:
    last = f"-{port.container_port + port.range - 1}" if port.range > 1 else ""
    inside = f"{port.container_port}{last}/{port.protocol}"
    return Unapplied(
        f"port {inside} of {container.shown}",
        "sees its IPv6 clients as the gateway of docker_gwbridge, because its allow rules do not admit them",
        f"allow {OUTSIDE}:{inside}, or publish the port at 0.0.0.0 only",
    )


def _backends(mappings: Mappings) -> Iterator[tuple[Port, Backend]]:
    for address, ports in mappings.items():
        for port in ports:
            published = Port(port.protocol, port.host_port, port.range, port.host_ip)
            yield published, Backend(address, port.container_port)
