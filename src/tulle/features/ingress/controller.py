"""Leads connections to the published ports of this host to containers on any host.

``update`` compares what should be published with what is. It runs after changes of names and settings, and
every few seconds, because programs of this host may have taken a port meanwhile.
"""

import asyncio
import errno
import secrets
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from ipaddress import IPv4Address, IPv6Address

import msgspec

from tulle.core.networks.isolated import IsolatedNetworks
from tulle.core.node.runner import NodeRunner
from tulle.errors import UserError
from tulle.host.checks import Check
from tulle.host.containers.ports import Ports
from tulle.host.firewall import marks
from tulle.host.firewall.ingress import IngressTable
from tulle.host.netlink.connections import forget_connections
from tulle.host.netlink.requests import answers_of_server
from tulle.host.probes.listeners import taken_ports
from tulle.host.probes.processes import programs_with
from tulle.mesh.peername import PeerName
from tulle.names.hostname import is_under
from tulle.names.short_names import some_of
from tulle.networks.ipv6 import with_prefix
from tulle.networks.network import Network
from tulle.networks.zones import zone_of
from tulle.resources.channel import ID_SIZE, PublishedPort, check
from tulle.resources.ingress import LABEL, Port, Service, Target, name_of, running_backends, services

PAUSE = 0.05
"""Seconds in which further changes are awaited."""
MAX_PORTS = 1024
"""More are not published: the kernel compares each new connection with all of them."""
_TOO_MANY = f"only the first {MAX_PORTS} ports are published"
_CLOSED = "this host does not let others publish it (--published-ports)"
_SHOWN = 5
"""Maximum number of problems in the status."""
CHECK = 2.0
"""Seconds between two looks at the programs of this host."""


class OpenPorts(msgspec.Struct, frozen=True):
    """The ports that others may publish on this host: ``allowed`` ranges, without ``own`` ones of tulle."""

    allowed: Sequence[range]
    own: Collection[int]

    def has(self, port: int) -> bool:
        return port not in self.own and any(port in allowed for allowed in self.allowed)


@dataclass(frozen=True, slots=True)
class PortStatus:
    """A published port on this host. ``problem``: why connections to it do not reach the containers; ""
    if they do."""

    port: Port
    service: Service
    problem: str = ""


class PortReport(msgspec.Struct, frozen=True):
    """A published port, for the HTTP API. ``problem``: why it does not work on this host."""

    port: str
    name: str
    containers: list[str]
    problem: str


class IngressController:
    """See the module."""

    def __init__(
        self,
        runner: NodeRunner,
        published: IngressTable,
        open_ports: OpenPorts,
        networks: IsolatedNetworks,
        ports: Ports,
        shares_gateways: Callable[[], bool],
    ) -> None:
        """``ports``: the containers of this host. ``shares_gateways``: whether those of other hosts can
        answer clients of this one."""
        self._runner = runner
        self._interfaces = ports
        self._networks = networks
        self._node = runner.node
        self._published = published
        self._open = open_ports
        self._shares_gateways = shares_gateways
        self._check = Check("the list of published ports", self._look, debounce=PAUSE)
        self._able: dict[PeerName, bool] = {}
        """The hosts whose containers can answer clients of others, also while they have no daemon."""
        self._served: set[IPv4Address] = set()
        """Containers that may have connections."""
        self._answering: set[tuple[int, str, int]] = set()
        """The servers of UDP here that were prepared: interface index, namespace and port."""
        self._programs: dict[int, str] = {}
        """The programs that have published ports, by the inode of their socket."""
        self.status: Sequence[PortStatus] = ()

    # -- settings of all hosts

    async def add(self, wanted: PublishedPort) -> str:
        """Publish a port on all hosts, also if it led to another port of these containers.

        Returns why this host does not open it; "" if it does. Raises UserError and StorageError.
        """
        if self._node.names is None:
            raise UserError(
                "this host runs without DNS, and ports belong to names: publish it on another host"
            )
        check(wanted)
        self._check_reachable(name_of(wanted), self._node.names.domain)
        self._check_free(wanted)
        self._node.settings.add(secrets.token_bytes(ID_SIZE), wanted)
        port = wanted.protocol, wanted.port
        for published_port in self._ports():
            if (published_port.protocol, published_port.port) == port and published_port != wanted:
                self._node.settings.remove(published_port)
        await self._runner.saved()
        return "" if self._open.has(wanted.port) else _CLOSED

    async def withdraw(self, port: Port) -> None:
        """Publish a port no longer, on all hosts. Raises UserError and StorageError."""
        found = [published for published in self._ports() if Port(published.protocol, published.port) == port]
        if not found:
            service = self.services().get(port)
            raise UserError(
                f"port {port} is not published; `tulle publish` lists those that are"
                if service is None
                else f"port {port} is published by the label {LABEL} of the container {service.name}:"
                " create that without it",
                404 if service is None else 409,
            )
        for published_port in found:
            self._node.settings.remove(published_port)
        await self._runner.saved()

    def _check_reachable(self, name: str, domain: str) -> None:
        if is_under(name, domain):
            raise UserError(f"name the containers without the domain: {name[: -len(domain)]}")
        _, dot, zone = name.rpartition(".")
        if dot and self._zones().get(zone):
            raise UserError(f"the network {zone} is internal: nobody outside reaches its containers")

    def _check_free(self, wanted: PublishedPort) -> None:
        port = Port(wanted.protocol, wanted.port)
        published = self.services()
        service = published.get(port)
        if service is None and len(published) >= MAX_PORTS:
            raise UserError(f"{MAX_PORTS} ports are published, which is the limit; remove some first", 409)
        if service is not None and service.name != name_of(wanted):
            raise UserError(
                f"port {port} of all hosts belongs to {service.name}: choose another port, or run"
                f" `tulle publish --remove {port}` first",
                409,
            )

    # -- this host

    def services(self) -> dict[Port, Service]:
        """The containers behind each published port."""
        names, ports = self._node.names, self._ports()
        if names is None or not (ports or names.directory.services):
            return {}
        return services(names.directory, names.domain, self._zones(), ports, cache(self._takes_part))

    def _running_backends(self) -> dict[Port, set[Target]]:
        names, ports = self._node.names, self._ports()
        if names is None or not (ports or names.directory.services):
            return {}
        return running_backends(names.directory, names.domain, self._zones(), ports)

    def _isolated(self) -> dict[str, Network]:
        """The isolated networks, by their label in DNS."""
        networks = self._node.networks
        return {
            zone_of(network.name): network
            for network in (networks.live.values() if networks is not None else ())
        }

    def _zones(self) -> dict[str, bool]:
        return {zone: network.internal for zone, network in self._isolated().items()}

    def _takes_part(self, host: PeerName) -> bool:
        """Whether containers of a host can answer clients of this one. It may have no daemon for now."""
        mesh, versions = self._node.mesh, self._node.versions
        if host == mesh.self_name or not self._shares_gateways():
            return host == mesh.self_name
        said = versions.shares_gateways(host) if versions is not None else None
        if said is not None:
            self._able[host] = said
        return self._able.get(host, host not in mesh.peers())

    def _ports(self) -> list[PublishedPort]:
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
                problem=port_status.problem,
            )
            for port_status in self.status
        ]

    def problems(self) -> list[str]:
        """Hosts that cannot take part, ports that should lead to containers here and do not, and those that
        several names want."""
        faults = [
            f"port {port_status.port} leads to {port_status.service.name} on other hosts, but not here:"
            f" {port_status.problem}"
            for port_status in self.status
            if port_status.problem and port_status.service.targets and self._open.has(port_status.port.number)
        ]
        faults += [
            f"port {port_status.port} of all hosts leads to {port_status.service.name}, but"
            f" {some_of(port_status.service.others)}"
            " published it, too; choose another port there"
            for port_status in self.status
            if port_status.service.others
        ]
        faults[:0] = self._hosts_left_out() if self.status else []
        more = [f"{len(faults) - _SHOWN} more published ports have problems; `tulle publish` lists all"]
        return faults[:_SHOWN] + (more if len(faults) > _SHOWN else [])

    def _hosts_left_out(self) -> list[str]:
        mesh, versions = self._node.mesh, self._node.versions
        others = sorted(mesh.routes.unicast_all.keys() - {mesh.self_name})
        unable = [mesh.label(peer) for peer in others if versions and not versions.shares_gateways(peer)]
        if not unable:
            return []
        hosts = some_of(unable)
        return [f"published ports leave out {hosts} and the containers there: they need tulle 0.6, with eBPF"]

    def changed(self) -> None:
        """Names or settings may have changed."""
        self._check.request()

    async def run(self) -> None:
        """Keep the ports of this host up to date, until this is cancelled."""
        await Check("the list of published ports", self._published.start).finish()
        await self._check.run()

    async def _look(self) -> float | None:
        await self.update()
        return CHECK if self.status or self._published.ports or self._published.adopted else None

    async def update(self) -> None:
        """Publish what should be. Raises OSError and UserError."""
        found, published = self.services(), self._published
        await self._answer_from_udp_ports(found)
        taken = await asyncio.to_thread(self._taken, found) if found else {}
        status: list[PortStatus] = []
        wanted: dict[Port, frozenset[Target]] = {}
        for port, service in sorted(found.items()):
            problem = self._problem(port, service, taken) or (_TOO_MANY if len(wanted) == MAX_PORTS else "")
            status.append(PortStatus(port, service, problem))
            if not problem:
                wanted[port] = service.targets
        running = self._running_backends()
        too_many = {port_status.port for port_status in status if port_status.problem == _TOO_MANY}
        draining = {
            port: frozenset(backends - wanted.get(port, frozenset()))
            for port, backends in running.items()
            if self._open.has(port.number)
            and port not in taken
            and port not in too_many
            and backends != wanted.get(port)
        }
        wanted = dict.fromkeys(draining, frozenset[Target]()) | wanted
        self.status, neighbours = status, self._neighbours(draining) | self._neighbours(wanted)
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
            self._served.update(target.address for backends in running.values() for target in backends)
        await self._forget_ended()

    def _waits(self) -> bool:
        """Whether the table of an earlier daemon stays: it may have containers that are not known yet."""
        return self._published.adopted and self._node.names is not None and self._node.names.is_learning

    async def _forget_ended(self) -> None:
        """Let clients of containers that have ended reach others. Those that are only unhealthy continue with
        their connections."""
        names = self._node.names
        ended = {address for address in self._served if names is None or not names.directory.at(int(address))}
        self._served -= ended
        if ended:
            both: list[IPv4Address | IPv6Address] = [*ended, *map(with_prefix, ended)]
            await asyncio.to_thread(forget_connections, both, marks.PUBLISHED, marks.MASK)

    async def _answer_from_udp_ports(self, found: Mapping[Port, Service]) -> None:
        """Many UDP servers let the kernel choose the source of an answer: see ``answers_of_server``. Their
        clients also come through other hosts if the port is not open here."""
        targets = {target for port in found if port.protocol == "udp" for target in found[port].targets}
        here = (
            {ip: endpoint for endpoint in self._interfaces.endpoints for ip in endpoint.ips}
            if targets
            else {}
        )
        there = ((here[target.address], target.port) for target in targets if target.address in here)
        servers = {(endpoint.index, endpoint.container.reference, port): endpoint for endpoint, port in there}
        for server in servers.keys() - self._answering:
            await self._interfaces.send_inside(servers[server], *answers_of_server(server[-1]))
        self._answering = set(servers)

    def _neighbours(self, ports: Mapping[Port, frozenset[Target]]) -> dict[IPv4Address, str]:
        """The MAC addresses of the containers on isolated networks, which answer only their own network."""
        targets = {
            (target.address, target.zone) for targets in ports.values() for target in targets if target.zone
        }
        networks = self._isolated() if targets else {}
        return {
            address: self._networks.mac(networks[zone], address)
            for address, zone in sorted(targets)
            if zone in networks and address in networks[zone].range
        }

    def _problem(self, port: Port, service: Service, taken: Mapping[Port, str]) -> str:
        if not self._open.has(port.number):
            return _CLOSED
        if port in taken:
            return taken[port]
        if self._waits() and not self._published.has_adopted(port):
            return "this host has just started, and waits for the names of other hosts"
        if service.targets:
            return ""
        return "no healthy container" if self._shares_gateways() else "no healthy container here, and no eBPF"

    def _taken(self, ports: Collection[Port]) -> dict[Port, str]:
        """Those of these ports that programs of this host have, or may have, with the problem. Blocking."""
        found: dict[Port, str] = {}
        inodes: dict[Port, int] = {}
        for protocol in {port.protocol for port in ports}:
            these = [port for port in ports if port.protocol == protocol]
            try:
                sockets = taken_ports(protocol == "udp")
            except OSError as error:
                if error.errno != errno.ENOENT:
                    raise
                found |= dict.fromkeys(
                    these, f"the kernel lacks {protocol}_diag to tell whether a program has it"
                )
            else:
                inodes |= {port: sockets[port.number] for port in these if port.number in sockets}
        if self._programs.keys() != set(inodes.values()):  # the search takes long
            self._programs = programs_with(inodes.values())
        for port, inode in inodes.items():
            name = self._programs[inode]
            found[port] = f"the program {name} has it" if name else "a program of this host has it"
        return found
