"""Forwards connections to this host's published ports to backends on any host.

``update`` reconciles the nftables table with what should be published. It runs after changes of names and
settings, and every few seconds, because a local process may have taken a port meanwhile. It plans only
the ports whose backends have changed, and keeps the plans of the others. The kernel picks the backend of each
connection: see ``resources/balancing.py``.
"""

import asyncio
import secrets
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address

import msgspec

from tulle.core.limited_hosts import limited_host_problems
from tulle.core.networks.isolated import IsolatedNetworks
from tulle.core.node.runner import NodeRunner
from tulle.errors import UserError
from tulle.features.published_ports.failed_backends import FailedBackends, in_both_families
from tulle.host.checks import Check
from tulle.host.containers.veths import Veths
from tulle.host.firewall import marks
from tulle.host.firewall.published_ports import PublishedPortsTable
from tulle.host.netlink.conntrack import forget_connections
from tulle.host.netlink.requests import replies_of_server
from tulle.host.probes.listeners import taken_ports
from tulle.host.probes.processes import socket_owners
from tulle.mesh.peername import PeerName
from tulle.names.hostname import is_under
from tulle.names.short_names import some_of
from tulle.networks.network import Network
from tulle.networks.zones import zone_of
from tulle.node.versions import Capability
from tulle.problems import Code, Problem, limited
from tulle.resources.backend_index import BackendIndex
from tulle.resources.channel import ID_SIZE, PublishedPort, check
from tulle.resources.port_forms import MAX_PORT
from tulle.resources.published_ports import (
    LABEL,
    MAX_BACKENDS,
    Backend,
    Port,
    Service,
    name_of,
    overridden,
    parts_outside,
    port_of,
    reachable_over,
)

PAUSE = 0.05
"""Seconds in which further changes are awaited."""
MAX_PORTS = 1024
"""More are not published: the kernel compares each new connection with all of them."""
_TOO_MANY = f"only the first {MAX_PORTS} ports are published"
_CLOSED = "this host does not let others publish it (--published-ports)"
_OTHER_ADDRESS = "this host does not publish ports on that address (--published-addresses)"
_NO_IPV6 = "no backend has an IPv6 address"
_MAX_SHOWN = 5
"""Maximum number of problems with one code in the status."""
CHECK_INTERVAL = 2.0
"""Seconds between two checks of the ports that local processes use."""


class OpenPorts(msgspec.Struct, frozen=True):
    """The ports that others may publish on this host: ``allowed`` ranges, except tulle's ``own`` ports.

    ``addresses``: the subnets in which they open, besides loopback; without any, on all addresses.
    """

    allowed: Sequence[range]
    own: Collection[int]
    addresses: Sequence[IPv4Network | IPv6Network] = ()

    def closed(self) -> list[range]:
        """The numbers that this host does not open."""
        forbidden = parts_outside(Port("", 1, MAX_PORT), self.allowed)
        return [*(part.numbers for part in forbidden), *(range(own, own + 1) for own in self.own)]

    def has_address(self, text: str) -> bool:
        if not text or not self.addresses:
            return True
        address = ip_address(text)
        return (
            address.is_loopback
            or address.is_unspecified
            or any(address in subnet for subnet in self.addresses)
        )


@dataclass(frozen=True, slots=True)
class PortStatus:
    """A published port on this host. ``problem``: why connections to it do not reach the containers; ""
    if they do. ``parts``: what is open of it. ``gaps``: why the rest of a range is not. ``ip_versions``: the
    clients that it serves."""

    port: Port
    service: Service
    problem: str = ""
    parts: tuple[Port, ...] = ()
    gaps: str = ""
    ip_versions: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class _Plan:
    """What a port needs on this host: the arguments of ``PublishedPortsTable.publish``. ``status`` is None if
    only draining backends claim it."""

    status: PortStatus | None
    open_parts: Mapping[Port, frozenset[Backend]]
    draining: frozenset[Backend]
    neighbours: Mapping[IPv4Address, str]


class PortReport(msgspec.Struct, frozen=True):
    """A published port, for the HTTP API. ``problem``: why it, or a part of its range, does not work on this
    host. ``firewalls``: the chains of this host whose default deny it passes. ``families``: the clients that
    it serves, "IPv4" and "IPv6"."""

    port: str
    name: str
    containers: list[str]
    problem: str
    firewalls: list[str] = []
    families: list[str] = []


class PublishedPortsController:
    """Reconciles this host's table of published ports with the names and settings of the cluster."""

    def __init__(
        self,
        runner: NodeRunner,
        published: PublishedPortsTable,
        open_ports: OpenPorts,
        networks: IsolatedNetworks,
        veths: Veths,
        shares_gateways: Callable[[], bool],
    ) -> None:
        """``veths``: the containers of this host. ``shares_gateways``: whether containers on other hosts can
        reply to this host's external clients.
        """
        self._runner = runner
        self._veths = veths
        self._networks = networks
        self._node = runner.node
        self._published = published
        self._open = open_ports
        self._shares_gateways = shares_gateways
        self._check = Check("the list of published ports", self._reconcile, debounce=PAUSE)
        self._able: dict[PeerName, bool] = {}
        """The hosts whose containers can reply to the external clients of other hosts, even while they have
        no daemon.
        """
        self._failed = FailedBackends()
        self._served: set[int] = set()
        """The addresses of containers that may have connections."""
        self._reused: set[int] = set()
        """The served addresses that have gone to another container, which has names too."""
        self._ipv4_only: set[int] = set()
        """The served addresses whose containers lack IPv6."""
        self._names_generation = 0
        self._index: BackendIndex | None = None
        self._plans: dict[Port, _Plan] = {}
        self._planned_for: object = None
        """What all plans depend on, besides the backends of their port."""
        self._answering: set[tuple[int, str, int, int]] = set()
        """The local UDP servers that were prepared: interface index, namespace, first port, ports."""
        self._socket_owners: dict[int, str] = {}
        """The processes that use published ports, by the inode of their socket."""
        self._firewalls: list[str] = []
        self.status: Sequence[PortStatus] = ()

    # -- settings of all hosts

    async def add(self, wanted: PublishedPort) -> str:
        """Publish a port on all hosts, even if it forwarded to another port of these containers.

        This host's kernel has the port when this returns, unless ``status`` says why not. Returns why this
        host's options keep it closed; "" if they do not. Raises UserError and StorageError.
        """
        if self._node.names is None:
            raise UserError(
                "this host runs without DNS, and ports belong to names: publish it on another host"
            )
        check(wanted)
        self._check_reachable(name_of(wanted), self._node.names.domain)
        self._check_free(wanted)
        self._node.settings.add(secrets.token_bytes(ID_SIZE), wanted)
        port = port_of(wanted)
        for published_port in self._settings():
            if port_of(published_port).overlaps(port) and published_port != wanted:
                self._node.settings.remove(published_port)
        await self._runner.saved()
        await self.catch_up()
        if not self._open.has_address(port.address):
            return _OTHER_ADDRESS
        return "" if parts_outside(port, self._open.closed()) else _CLOSED

    def is_published(self, wanted: PublishedPort) -> bool:
        """Whether ``add`` has published exactly this."""
        return wanted in self._settings()

    async def withdraw(self, port: Port) -> None:
        """Stop publishing a port on all hosts. Raises UserError and StorageError."""
        forms = port._replace(affinity=False), port._replace(affinity=True)
        found = [published for published in self._settings() if port_of(published) in forms]
        if not found:
            service = next(filter(None, map(self.services().get, forms)), None)
            raise UserError(
                f"port {port} is not published; `tulle port ls` lists those that are"
                if service is None
                else f"port {port} is published by the label {LABEL} of the container {service.name}:"
                " recreate the container without that label",
                404 if service is None else 409,
            )
        for published_port in found:
            self._node.settings.remove(published_port)
        await self._runner.saved()
        await self.catch_up()

    def _check_reachable(self, name: str, domain: str) -> None:
        if is_under(name, domain):
            raise UserError(f"name the containers without the domain: {name[: -len(domain)]}")
        _, dot, zone = name.rpartition(".")
        if dot and self._zones().get(zone):
            raise UserError(f"the network {zone} is internal: nobody outside reaches its containers")

    def _check_free(self, wanted: PublishedPort) -> None:
        port, published = port_of(wanted), self.services()
        if port not in published and len(published) >= MAX_PORTS:
            raise UserError(f"{MAX_PORTS} ports are published, which is the limit; remove some first", 409)
        for other, service in published.items():
            if other.overlaps(port) and service.name != name_of(wanted):
                raise UserError(
                    f"port {other} of all hosts belongs to {service.name}: choose another port, or run"
                    f" `tulle port rm {other}` first",
                    409,
                )
            if other.overlaps(port) and other.numbers != port.numbers:
                raise UserError(f"port {other} overlaps it; run `tulle port rm {other}` first", 409)

    # -- this host

    def services(self) -> dict[Port, Service]:
        """The containers behind each published port."""
        index = self._current_index()
        return dict(index.services) if index is not None else {}

    def _current_index(self) -> BackendIndex | None:
        """None without DNS. Discards the plans that are outdated."""
        names = self._node.names
        if names is None:
            return None
        if self._index is None or self._index.directory is not names.directory:
            self._index, self._plans = BackendIndex(names.directory, names.domain), {}
        settings = self._settings()
        zones = self._zones() if settings or names.directory.services else {}
        for port in self._index.refresh(zones, settings, self._can_serve_remote_clients):
            self._plans.pop(port, None)
        if names.generation != self._names_generation:
            self._names_generation = names.generation
            self._follow_ipv6(self._index)
        return self._index

    def _follow_ipv6(self, index: BackendIndex) -> None:
        """Discard the plans whose backends have gained or lost IPv6. Hosts gossip that apart from names."""
        ipv4_only = {address for address in self._served if not self._has_ipv6(IPv4Address(address))}
        changed, self._ipv4_only = ipv4_only ^ self._ipv4_only, ipv4_only
        for port, backends in index.running.items() if changed else ():
            if any(int(backend.address) in changed for backend in backends):
                self._plans.pop(port, None)

    def _has_ipv6(self, address: IPv4Address) -> bool:
        return self._node.names is not None and self._node.names.has_ipv6(address)

    def _with_families(self, backends: Collection[Backend]) -> frozenset[Backend]:
        """The backends with ``ipv4_only`` set. ``_follow_ipv6`` watches them from now on."""
        found = frozenset(
            backend._replace(ipv4_only=not self._has_ipv6(backend.address)) for backend in backends
        )
        self._served.update(int(backend.address) for backend in found)
        self._ipv4_only.update(int(backend.address) for backend in found if backend.ipv4_only)
        return found

    def _isolated(self) -> dict[str, Network]:
        """The isolated networks, by their label in DNS."""
        networks = self._node.networks
        return {
            zone_of(network.name): network
            for network in (networks.live.values() if networks is not None else ())
        }

    def _zones(self) -> dict[str, bool]:
        return {zone: network.internal for zone, network in self._isolated().items()}

    def _can_serve_remote_clients(self, host: PeerName) -> bool:
        """Whether containers of a host can reply to this host's external clients. It may have no daemon for
        now.
        """
        mesh = self._node.mesh
        if host == mesh.self_name or not self._shares_gateways():
            return host == mesh.self_name
        if (known := self._node.hosts[host]).version:
            self._able[host] = known.supports(Capability.PUBLISHED_PORTS)
        return self._able.get(host, host not in mesh.peers())

    def opens(self, port: Port, address: IPv4Address | IPv6Address) -> bool:
        """Whether a port that is published here is open at this address of the host."""
        return port.is_open_at(str(address)) and self._open.has_address(str(address))

    def conflict(self, service: Service, client: IPv4Address | IPv6Address) -> str:
        """The subnet of a backend that would look for this client on its own link; "" if there is none.

        Hosts hide such clients only for the shared network, and for networks whose gateway they are.
        """
        if not isinstance(client, IPv4Address) or self._published.is_gateway_of(client):
            return ""
        zones = {target.zone for target in service.targets}
        subnets = (network.range for zone, network in self._isolated().items() if zone in zones)
        return next((str(subnet) for subnet in subnets if client in subnet), "")

    def _settings(self) -> list[PublishedPort]:
        return self._node.settings.of_kind(PublishedPort)

    def reports(self) -> list[PortReport]:
        """All published ports, for the HTTP API."""
        return [
            PortReport(
                port=str(port_status.port),
                name=port_status.service.name,
                containers=[
                    f"{target.address}:{target.port}" for target in sorted(port_status.service.targets)
                ],
                problem=self._problem_of(port_status) or port_status.gaps,
                firewalls=[] if self._problem_of(port_status) else self._firewalls,
                families=[f"IPv{version}" for version in port_status.ip_versions],
            )
            for port_status in self.status
        ]

    def _problem_of(self, port_status: PortStatus) -> str:
        return port_status.problem or self._published.rejection(port_status.port)

    def problems(self) -> list[Problem]:
        """Hosts that cannot take part, ports that should forward to backends here and do not, and ports that
        several names want.
        """
        problems = [
            Problem(
                Code.PORT_UNAVAILABLE,
                f"port {port_status.port} forwards to {port_status.service.name} on other hosts, but not"
                f" here: {problem}",
            )
            for port_status in self.status
            if (problem := self._problem_of(port_status)) not in ("", _CLOSED, _OTHER_ADDRESS, _NO_IPV6)
            and port_status.service.targets
        ]
        problems += [
            Problem(
                Code.PORT_UNAVAILABLE,
                f"port {port_status.port} is not open, because {port_status.service.name} has no IPv6"
                " address",
                "connect it to a network with IPv6, or publish an IPv4 address",
            )
            for port_status in self.status
            if port_status.problem == _NO_IPV6
        ]
        problems += [
            Problem(
                Code.PORT_UNAVAILABLE,
                f"a part of the range {port_status.port} is not open here: {port_status.gaps}",
            )
            for port_status in self.status
            if port_status.gaps not in ("", _CLOSED)
        ]
        problems += [
            Problem(
                Code.PORT_CONFLICT,
                f"port {port_status.port} of all hosts forwards to {port_status.service.name}, but"
                f" {some_of(port_status.service.others)} published it, too",
                "choose another port there",
            )
            for port_status in self.status
            if port_status.service.others
        ]
        problems += [
            Problem(
                Code.PORT_CONFLICT,
                f"port {port_status.port} forwards only to {port_status.service.name} of the project"
                f" {projects[0]}, although {some_of(projects[1:])} has a service with that name",
                "give each its own name and port",
            )
            for port_status in self.status
            if (projects := port_status.service.projects)
        ]
        problems += [
            Problem(
                Code.LIMIT_REACHED,
                f"port {port_status.port} has too many backends ({MAX_BACKENDS + left_out}, limit"
                f" {MAX_BACKENDS}), so those with the highest addresses get no connections",
                "run fewer replicas, or divide them among several ports",
            )
            for port_status in self.status
            if (left_out := port_status.service.left_out)
        ]
        problems[:0] = self._hosts_left_out() if self.status else []
        return limited(problems, _MAX_SHOWN, "published ports have problems", "`tulle port ls` lists all")

    def _hosts_left_out(self) -> list[Problem]:
        return limited_host_problems(
            self._node.hosts.lacking(Capability.PUBLISHED_PORTS),
            lambda hosts: (
                f"published ports leave out {some_of(host.label for host in hosts)} and the containers there"
            ),
        )

    def changed(self) -> None:
        """Names or settings may have changed."""
        self._check.request()

    async def run(self) -> None:
        """Keep the ports of this host up to date, until this is cancelled."""
        await Check("the list of published ports", self._published.start).finish()
        await self._check.run()

    async def _reconcile(self) -> float | None:
        await self.update()
        return CHECK_INTERVAL if self.status or self._published.ports or self._published.adopted else None

    async def catch_up(self) -> bool:
        """Update now. Returns whether the kernel has the backends that are known; ``status`` says why not."""
        return await self._check.catch_up() and not self._waits()

    async def forget_former(self, addresses: Collection[int]) -> bool:
        """Like ``catch_up``, and close the connections of the former backends with these reused addresses."""
        self._reused |= self._served.intersection(addresses)
        return await self.catch_up()

    async def update(self) -> None:
        """Publish what should be. Raises OSError and UserError."""
        found = self.services()
        await self._answer_from_udp_ports(found)
        taken = await asyncio.to_thread(self._taken, found) if found else {}
        await self._publish(self._current_plans(taken))

    async def _publish(self, plans: Mapping[Port, _Plan]) -> None:
        published = self._published
        status: list[PortStatus] = []
        wanted: dict[Port, frozenset[Backend]] = {}
        draining: dict[Port, frozenset[Backend]] = {}
        neighbours: dict[IPv4Address, str] = {}
        for port in sorted(plans):
            plan = plans[port]
            if plan.status is not None and len(wanted) + len(plan.open_parts) > MAX_PORTS:
                status.append(PortStatus(port, plan.status.service, _TOO_MANY))
                continue
            if plan.status is not None:
                status.append(plan.status)
            if plan.draining:
                draining[port] = plan.draining
            wanted.update(plan.open_parts)
            neighbours.update(plan.neighbours)
        wanted = dict.fromkeys(draining, frozenset[Backend]()) | wanted
        self.status = status
        if self._waits():
            return
        in_kernel = published.ports, published.neighbours, published.draining
        if (wanted, neighbours, draining) != in_kernel or published.adopted:
            try:
                await published.publish(wanted, neighbours, draining)
            except (OSError, UserError) as error:
                self.status = [
                    replace(port_status, problem=port_status.problem or str(error)) for port_status in status
                ]
                raise
        await self._forget_ended()
        if self._node.names is not None:
            await self._failed.move_flows(self._node.names.directory, self._served, wanted)

    def _current_plans(self, taken: Mapping[Port, str]) -> Mapping[Port, _Plan]:
        """A plan for each port that has a name or a backend. ``taken``: see ``_taken``."""
        index = self._current_index()
        if index is None:
            return {}
        found = index.services
        rivals = {
            port: {other: found[other].name for other in winners}
            for port, winners in overridden(found).items()
        }
        networks = self._isolated() if found or index.running else {}
        numbering = [
            (network.range, self._networks.mac(network, network.range[0])) for network in networks.values()
        ]
        context = taken, rivals, numbering, self._waits(), self._shares_gateways()
        if context != self._planned_for:
            self._planned_for, self._plans = context, {}
        closed = self._open.closed()
        for port in {*found, *index.running} - self._plans.keys():
            status, open_parts = None, {}
            if (service := found.get(port)) is not None:
                service = replace(service, targets=self._with_families(service.targets))
                gaps = self._gaps(port, service, closed, taken, rivals.get(port, {}))
                status = self._status(port, service, gaps)
                open_parts = {
                    part: _shifted(service.targets, part.number - port.number) for part in status.parts
                }
            running = self._with_families(index.running.get(port, ()))
            is_lost = status is not None and bool(status.problem and status.service.targets)
            keeps_connections = not is_lost and parts_outside(port, closed)
            draining = frozenset(running - open_parts.get(port, frozenset()) if keeps_connections else ())
            neighbours = self._neighbours(draining.union(*open_parts.values()), networks)
            self._plans[port] = _Plan(status, open_parts, draining, neighbours)
        return self._plans

    async def find_firewalls(self) -> None:
        """Look for the default denies that ``reports`` lists. Raises UserError."""
        self._firewalls = await self._published.default_denies() if self.status else []

    def _waits(self) -> bool:
        """Whether the table of a previous daemon stays: it may have containers that are not known yet."""
        return self._published.adopted and self._node.names is not None and self._node.names.is_learning

    async def _forget_ended(self) -> None:
        """Let clients of exited backends reach other backends. Backends that are only unhealthy keep their
        connections.
        """
        names = self._node.names
        if not self._served:
            return
        self._current_index()  # so an address that returns is planned, and served, again
        ended = self._served.difference(names.directory.named_addresses() if names is not None else ())
        ended, self._reused = ended | self._reused, set()
        if ended:  # a backend that exited during this update still gets clients, until the next one
            in_kernel = (*self._published.ports.values(), *self._published.draining.values())
            ended -= {int(target.address) for targets in in_kernel for target in targets}
        self._served -= ended
        self._ipv4_only -= ended
        if ended:
            await asyncio.to_thread(forget_connections, in_both_families(ended), marks.PUBLISHED, marks.MASK)

    async def _answer_from_udp_ports(self, found: Mapping[Port, Service]) -> None:
        """Many UDP servers let the kernel choose the source of a reply: see ``replies_of_server``. Their
        clients also come through other hosts if the port is not open here.
        """
        targets = {
            (target, port.size) for port in found if port.protocol == "udp" for target in found[port].targets
        }
        here = {ip: endpoint for endpoint in self._veths.endpoints for ip in endpoint.ips} if targets else {}
        servers = {
            (endpoint.index, endpoint.container.reference, target.port, size): endpoint
            for target, size in targets
            if (endpoint := here.get(target.address)) is not None
        }
        for server in servers.keys() - self._answering:
            await self._veths.send_inside(servers[server], *replies_of_server(*server[2:]))
        self._answering = set(servers)

    def _neighbours(
        self, targets: Collection[Backend], networks: Mapping[str, Network]
    ) -> dict[IPv4Address, str]:
        """The MAC addresses of the containers on isolated networks, which answer only their own network."""
        return {
            address: self._networks.mac(networks[zone], address)
            for address, _, zone, _ in sorted(targets)
            if zone in networks and address in networks[zone].range
        }

    def _gaps(
        self,
        port: Port,
        service: Service,
        closed: Sequence[range],
        taken: Mapping[Port, str],
        rivals: Mapping[Port, str],
    ) -> dict[range, str]:
        """The numbers of a port or range that this host does not open, with the reason; "" if it is harmless.

        ``taken``: see ``_taken``. ``rivals``: overlapping ports that take precedence, with their names.
        """
        if not self._open.has_address(port.address):
            return {port.numbers: _OTHER_ADDRESS}
        gaps = {gap: _CLOSED for gap in closed if gap.start < port.numbers.stop and port.number < gap.stop}
        if port.size == 1:
            in_use = taken.keys() & {Port(port.protocol, port.number)}
        else:
            in_use = set(filter(port.overlaps, taken))
        for other in sorted(in_use):
            gaps.setdefault(other.numbers, f"port {other}: {taken[other]}" if port.size > 1 else taken[other])
        for other, name in rivals.items():
            is_harmless = name == service.name and other.size < port.size
            gaps.setdefault(other.numbers, "" if is_harmless else f"port {other} of {name} takes precedence")
        return gaps

    def _status(self, port: Port, service: Service, gaps: Mapping[range, str]) -> PortStatus:
        parts, reasons = parts_outside(port, gaps), list(filter(None, gaps.values()))
        if not parts:
            return PortStatus(port, service, reasons[0] if reasons else "other ports of this name cover it")
        if problem := self._problem(port, service):
            return PortStatus(port, service, problem)
        versions = tuple(version for version in port.ip_versions if reachable_over(version, service.targets))
        if not versions:
            return PortStatus(port, service, _NO_IPV6)
        return PortStatus(port, service, "", tuple(parts), reasons[-1] if reasons else "", versions)

    def _problem(self, port: Port, service: Service) -> str:
        if self._waits() and not self._published.has_adopted(port):
            return "this host has just started, and waits for the names of other hosts"
        if service.targets:
            return ""
        return "no healthy container" if self._shares_gateways() else "no healthy container here, and no eBPF"

    def _taken(self, ports: Collection[Port]) -> dict[Port, str]:
        """The numbers among these ports that local processes use, as ports at all addresses with
        the problem. Blocking.
        """
        found: dict[Port, str] = {}
        inodes: dict[Port, int] = {}
        for protocol in {port.protocol for port in ports}:
            these = [port for port in ports if port.protocol == protocol]
            sockets = taken_ports(protocol == "udp")
            numbers = sockets.keys() & {port.number for port in these}
            for port in (port for port in these if port.size > 1):
                numbers.update(filter(port.numbers.__contains__, sockets))
            inodes |= {Port(protocol, number): sockets[number] for number in numbers}
        if self._socket_owners.keys() != set(inodes.values()):  # the search takes long
            self._socket_owners = socket_owners(inodes.values())
        for port, inode in inodes.items():
            name = self._socket_owners[inode]
            found[port] = f"in use by {name}" if name else "in use by a process on this host"
        return found


def _shifted(targets: frozenset[Backend], offset: int) -> frozenset[Backend]:
    """The backends of the part of a range that begins so many ports later."""
    return frozenset(target._replace(port=target.port + offset) for target in targets) if offset else targets
