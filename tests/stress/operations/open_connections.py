"""TCP connections that stay open from step to step. Only a change at one of their ends may break them."""

import asyncio
import itertools
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from stress.operations import probes
from stress.operations.containers import Container
from stress.operations.model import Checks, Model
from stress.operations.workloads import HOSTS, PROJECT_PORTS


@dataclass
class _Connection:
    socket: socket.socket
    hosts: tuple[str, str]
    ends: list[Container]


class OpenConnections:
    def __init__(self, model: Model) -> None:
        self._model = model
        self._connections: dict[str, _Connection] = {}

    def close(self, host: str = "") -> None:
        """Those through one host, or all."""
        for title, connection in list(self._connections.items()):
            if not host or host in connection.hosts:
                self._connections.pop(title).socket.close()

    def checks(self) -> Checks:
        for title, connection in list(self._connections.items()):
            if self._must_survive(connection):
                yield title, partial(_check, connection.socket)
            else:
                self._connections.pop(title).socket.close()

    def _must_survive(self, connection: _Connection) -> bool:
        cluster, (host, other) = self._model.cluster, connection.hosts
        needs_daemons = host != other and "kernel-path" not in cluster.variants
        is_forwarded = cluster.are_connected(host, other) if needs_daemons else cluster.have_path(host, other)
        running = [_identity(container) for container in self._model.connected if not container.is_paused]
        return is_forwarded and all(_identity(end) in running for end in connection.ends)

    async def open_missing(self) -> None:
        await asyncio.gather(*(self._open(*wanted) for wanted in self._wanted()))

    def _wanted(self) -> Iterator[tuple[str, Container | None, tuple[str, int]]]:
        """The first host, the client (None: external), and the target."""
        servers = [container for container in self._model.connected if not container.is_paused]
        for client, server in itertools.permutations(servers, 2):
            for network in client.endpoints.keys() & server.endpoints.keys():
                if server.admits(client.names_on(network)):
                    yield client.host, client, (server.endpoints[network].address, 80)
        for host in HOSTS:
            ports = {server.published_port for server in servers if server.is_ready} & set(PROJECT_PORTS)
            for port in ports:
                yield host, None, (str(self._model.cluster.engines[host].host.address), port)

    async def _open(self, host: str, client: Container | None, target: tuple[str, int]) -> None:
        title = f"open-connection from {client or 'outside'} to {target[0]}:{target[1]}"
        if title in self._connections:
            return
        namespace = client.namespace if client else str(self._model.cluster.outside.path)
        opened = probes.open_socket(namespace, target[0], probes.TCP)
        try:
            async with asyncio.timeout(probes.TIMEOUT):
                await asyncio.get_running_loop().sock_connect(opened, target)
                server = self._model.by_id[(await probes.exchange(opened)).decode()]
        except OSError:  # new connections have their own checks; the next step tries again
            opened.close()
            return
        ends = [client, server] if client else [server]
        self._connections[title] = _Connection(opened, (host, server.host), ends)


def _identity(container: Container) -> tuple[int, list[str], list[str]]:
    """Podman has no endpoint IDs."""
    endpoints = sorted(endpoint.id or endpoint.address for endpoint in container.endpoints.values())
    return container.pid, endpoints, container.configured_networks


async def _check(connection: socket.socket) -> str:
    try:
        async with asyncio.timeout(probes.TIMEOUT):
            return "" if await probes.exchange(connection) else "closed"
    except OSError as error:
        return repr(error)
