"""Finds the local servers that published ports must take into account: host processes that already use a
port, and backends whose replies must be routed through tulle.
"""

from collections.abc import Collection, Mapping

from tulle.host.containers.bridge_endpoints import Veths
from tulle.host.containers.reply_routing import delete_replies_of_server, replies_of_backend
from tulle.host.probes.listeners import taken_ports
from tulle.host.system.processes import socket_owners
from tulle.resources.published_ports import Port, Service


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
            these = [port for port in ports if port.protocol == protocol]
            sockets = taken_ports(protocol == "udp")
            numbers = sockets.keys() & {port.number for port in these}
            for port in (port for port in these if port.size > 1):
                numbers.update(filter(port.numbers.__contains__, sockets))
            inodes |= {Port(protocol, number): sockets[number] for number in numbers}
        if self._socket_owners.keys() != set(inodes.values()):  # the search takes long
            self._socket_owners = socket_owners(inodes.values())
        return {
            port: self._socket_owners[inode] or "a process on this host" for port, inode in inodes.items()
        }


class LocalBackends:
    """Routes the replies of this host's backends through tulle."""

    def __init__(self, veths: Veths) -> None:
        self._veths = veths
        self._prepared: set[tuple[int, str, int, int, str]] = set()
        """The servers with rules: host-side ifindex, container, first port, number of ports, protocol."""

    async def prepare(self, found: Mapping[Port, Service]) -> None:
        """Add routing rules in the local backends, so that their replies leave through tulle.

        Many UDP servers let the kernel choose the source of a reply. The rules are needed even if the port is
        not open here, because clients also come through other hosts.
        """
        here = {ip: endpoint for endpoint in self._veths.endpoints for ip in endpoint.ips} if found else {}
        servers = {
            (endpoint.index, endpoint.container.reference, target.port, port.size, port.protocol): endpoint
            for port, service in found.items()
            for target in service.targets
            if (endpoint := here.get(target.address)) is not None
        }
        for server in servers.keys() - self._prepared:
            await self._veths.send_inside(servers[server], *replies_of_backend(*server[2:]))
        # The oldest rule for a UDP port wins, so remove the rules of the container's other interfaces.
        # A container that is no backend any more keeps its rules, for the flows that are draining.
        changed = {server[1:] for server in servers.keys() ^ self._prepared if server[-1] == "udp"}
        for reference, port, size, protocol in changed & {server[1:] for server in servers}:
            for endpoint in self._veths.endpoints:
                is_backend = (endpoint.index, reference, port, size, protocol) in servers
                if endpoint.container.reference == reference and not is_backend:
                    await self._veths.send_inside(endpoint, *delete_replies_of_server(port, size))
        self._prepared = set(servers)
