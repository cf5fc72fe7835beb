"""Finds the local servers that published ports must take into account: host processes that already use a
port, and backends whose replies must be routed through tulle.
"""

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.reply_routing import delete_replies_of_server, replies_of_backend
from tulle.host.probes.listeners import taken_ports
from tulle.host.system.processes import socket_owners
from tulle.networks.endpoints import Endpoint
from tulle.networks.port_ranges import PortRange
from tulle.resources.port_forms import Port
from tulle.resources.published_ports import Service


class HostListeners:
    """Finds the processes of the host that listen on published ports. They keep these ports."""

    def __init__(self) -> None:
        self._socket_owners: dict[int, str] = {}
        """The processes that use published ports, by the inode of their socket."""

    def taken(self, ports: Collection[Port]) -> dict[Port, str]:
        """The name of the local process that uses each single number of these ports or ranges.

        The keys have no address, whichever address the process has bound. Blocking.
        """
        inodes: dict[Port, int] = {}
        for protocol in {port.protocol for port in ports}:
            of_protocol = [port for port in ports if port.protocol == protocol]
            sockets = taken_ports(protocol == "udp")  # the inode of the socket on each port number
            numbers = sockets.keys() & {port.number for port in of_protocol}  # of a range, only the first
            for port_range in (port for port in of_protocol if port.size > 1):
                numbers.update(filter(port_range.numbers.__contains__, sockets))
            inodes |= {Port(protocol, number): sockets[number] for number in numbers}
        if self._socket_owners.keys() != set(inodes.values()):  # searching /proc is slow
            self._socket_owners = socket_owners(inodes.values())
        return {
            port: self._socket_owners[inode] or "a process on this host" for port, inode in inodes.items()
        }


class _Server(NamedTuple):
    """The ``size`` ports from ``port`` on, at which a local backend listens inside its container.

    ``reference`` identifies the container's network namespace. So a server is the same on all interfaces of
    its container.
    """

    reference: str
    port: int
    size: int
    protocol: str
    may_use_vpn: bool
    """The container may change its own routes, as a VPN client does. Only such a container needs the costly
    connection tracking that tells its replies from its own connections."""


type _Servers = dict[tuple[int, _Server], Endpoint]
"""The endpoint through which a server is a backend, by the ifindex of its host-side veth and the server."""


class LocalBackends:
    """Routes the replies of this host's backends through tulle."""

    def __init__(self, veths: Veths, may_use_vpn: Callable[[Endpoint], bool]) -> None:
        self._veths, self._may_use_vpn = veths, may_use_vpn
        self._prepared: set[tuple[int, _Server]] = set()
        """The keys of the ``_Servers`` at the last ``prepare``. These have their rules."""

    async def prepare(self, found: Mapping[Port, Service]) -> None:
        """Add routing rules in the local backends of these ports, so that their replies leave through tulle.

        Many UDP servers let the kernel choose the source of a reply. The rules are needed even if the port is
        not open here, because clients also come through other hosts.
        """
        servers = self._local_servers(found)
        for index, server in servers.keys() - self._prepared:
            await self._add_rules(servers[index, server], server)
        await self._remove_rival_rules(servers)
        self._prepared = set(servers)

    def _local_servers(self, found: Mapping[Port, Service]) -> _Servers:
        """The backends (``targets``) of these ports that are on this host."""
        here = {ip: endpoint for endpoint in self._veths.endpoints for ip in endpoint.ips} if found else {}
        servers: _Servers = {}
        for port, service in found.items():
            for target in service.targets:
                if (endpoint := here.get(target.address)) is not None:
                    reference, may_use_vpn = endpoint.container.reference, self._may_use_vpn(endpoint)
                    server = _Server(reference, target.port, port.size, port.protocol, may_use_vpn)
                    servers[endpoint.index, server] = endpoint
        return servers

    async def _add_rules(self, endpoint: Endpoint, server: _Server) -> None:
        if server.may_use_vpn:  # let the replies bypass the container's VPN
            ports = PortRange(server.protocol, server.port, server.port + server.size - 1)
            self._veths.exempt_replies(endpoint, (ports,))
        rules = replies_of_backend(server.port, server.size, server.protocol)
        await self._veths.send_inside(endpoint, *rules)

    async def _remove_rival_rules(self, servers: _Servers) -> None:
        """The oldest rule for a UDP port wins, so remove a server's rules for its other interfaces.

        A container that is no longer a backend keeps its rules, for the flows that are draining.
        """
        added_or_removed = servers.keys() ^ self._prepared
        changed = {server for _, server in added_or_removed if server.protocol == "udp"}
        current = {server for _, server in servers}
        for server in changed & current:
            for other in self._veths.endpoints:
                if other.container.reference == server.reference and (other.index, server) not in servers:
                    await self._veths.send_inside(other, *delete_replies_of_server(server.port, server.size))
