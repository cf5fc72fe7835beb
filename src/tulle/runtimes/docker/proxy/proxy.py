"""The Docker API proxy as a service of the daemon: opens its sockets, and accepts clients.

Its unix sockets get the owner and mode of Docker's socket, so the same users can use both. It listens on
TCP only if it knows which clients to admit: from its own TLS options, or from the TLS options of the
running dockerd (``ServerTls.follow_engine``).

``Handler`` forwards each request to Docker, and gives new containers a wait helper as their first process.
On each start, the helper connects to the ``StartGate``. The gate calls ``_attach``, and then lets the
container's command run.
"""

import asyncio
import logging
import os
import socket
import stat
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tulle.api.listen import ListenAddress, TcpAddress, UnixAddress
from tulle.api.sockets import accept_connections, keep_socket_file, listen, remove_socket
from tulle.core.requests import AttachRequest
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.host.concurrency.tasks import Tasks
from tulle.host.sockets.client_limit import ClientLimit
from tulle.host.sockets.streams import PlainStream, Stream, TlsStream
from tulle.networks.container_reference import ContainerRef
from tulle.problems import Code
from tulle.runtimes.docker.client import DockerClient, Event, Summary
from tulle.runtimes.docker.daemon_api import DaemonApi
from tulle.runtimes.docker.proxy.create_request import JoinOptions, addresses_wanted
from tulle.runtimes.docker.proxy.handler import Handler
from tulle.runtimes.docker.proxy.memory import ProxyMemory
from tulle.runtimes.docker.proxy.tls import GIVE_TLS, ServerTls, Unverified
from tulle.runtimes.docker.start_gate import StartGate

log = logging.getLogger(__name__)

_RESTART = "remove the cause, and run `systemctl restart tulle`"
MAX_CLIENTS = 1024


class _Listener(NamedTuple):
    sock: socket.socket
    inode: int  # of its socket file; 0 for TCP
    accepting: asyncio.Task[None]  # accepts its clients


class Proxy:
    """The daemon calls ``on_event`` and ``on_resync`` with what Docker reports."""

    def __init__(
        self,
        daemon: DaemonApi,
        engine: DockerClient,
        joining: JoinOptions,
        addresses: Sequence[ListenAddress],
        memory: ProxyMemory,
    ) -> None:
        self._memory = memory  # the start at which each container was last attached
        self._daemon = daemon
        self._engine = engine
        self._joining = joining  # how new containers are connected; ``options`` are the proxy's flags
        self._addresses = addresses
        self._tcp_addresses = [address for address in addresses if isinstance(address, TcpAddress)]
        self._tls: ServerTls | None = None  # None without TCP addresses
        self._changing_tcp = asyncio.Lock()
        self._gate = StartGate(Path(joining.directory), self._attach)
        self._handler = Handler(daemon, engine, self._gate, joining, self._connect_to_engine)
        self._listeners: dict[ListenAddress, _Listener] = {}
        self._tasks = Tasks()
        self._limit = ClientLimit(MAX_CLIENTS)

    async def start(self) -> None:
        """Open the sockets. Raises UserError or OSError.

        If the TLS options must come from a dockerd that does not run yet, ``on_resync`` opens the TCP
        sockets.
        """
        if self._tcp_addresses:
            self._tls = ServerTls(self._joining.options)
            with suppress(UserError):  # reported once the engine responds
                await self._tls.follow_engine(self._engine.socket)
        await self._gate.start()
        try:
            for address in self._addresses:
                if isinstance(address, UnixAddress):
                    reopen = partial(self._open_again, address)  # if another process removes the file
                    self._tasks.spawn(keep_socket_file(address.path, self._open(address), reopen))
                elif self._tls is not None and self._tls.may_serve():
                    self._open(address)
        except BaseException:
            await self.stop()
            raise
        self._daemon.proxy_addresses = tuple(map(_as_docker_host, self._addresses))

    async def stop(self) -> None:
        """Close all sockets and connections."""
        self._daemon.proxy_addresses = ()
        await self._tasks.stop()
        for address, listener in self._listeners.items():
            listener.sock.close()
            if isinstance(address, UnixAddress):
                remove_socket(address.path, listener.inode)
        self._listeners.clear()
        await self._gate.stop()

    def on_event(self, event: Event) -> None:
        if event.action == "destroy" and event.kind == "container":
            self._memory.put(event.actor.id, None)

    def on_resync(self, containers: Sequence[Summary]) -> None:
        """Docker has listed its containers: forget removed ones, and copy the engine's settings again."""
        for removed in self._memory.values.keys() - {container.id for container in containers}:
            self._memory.put(removed, None)
        self._open_to_users_of_engine()
        self._tasks.spawn(self._read_userns_remap())
        if self._tls is not None:
            self._tasks.spawn(self._reconcile_tcp(self._tls))

    async def _reconcile_tcp(self, tls: ServerTls) -> None:
        """Listen on TCP if the TLS settings for this engine are known, and stop listening otherwise."""
        # ``effect`` and ``remedy`` describe a failure of the step that follows them.
        effect, remedy = "the Docker API proxy cannot copy the engine's TLS settings", GIVE_TLS
        async with self._changing_tcp:
            try:
                await tls.follow_engine(self._engine.socket)
                effect, remedy = "the Docker API proxy cannot open a socket", _RESTART
                for address in self._tcp_addresses:
                    if address not in self._listeners:
                        self._open(address)
            except UserError as error:
                for listening in self._listeners.keys() & self._tcp_addresses:
                    await self._close(listening)
                code, effect = Code.DOCKER_SERVICE_FAILED, f"{effect}, so it does not listen on TCP"
                if isinstance(error, Unverified):  # the settings would admit every client
                    code, effect = Code.LISTENER_CLOSED, "the Docker API proxy does not listen on TCP"
                failures.report("proxy on TCP", code, effect, error, remedy)
            else:
                failures.resolved("proxy on TCP")

    async def _read_userns_remap(self) -> None:
        """Find out whether the engine has `--userns-remap` now, which limits how containers are set up."""
        try:
            own_users = await self._engine.remaps_users()
        except UserError as error:
            effect = "the Docker API proxy cannot see the options of the engine"
            failures.report("engine options", Code.DOCKER_SERVICE_FAILED, effect, error, _RESTART)
            return
        failures.resolved("engine options")
        self._handler = replace(self._handler, joining=replace(self._joining, own_users=own_users))

    def _open_to_users_of_engine(self) -> None:
        """Give our unix sockets the owner and mode of Docker's socket."""
        try:
            engine = os.stat(self._engine.socket)
            for address in self._listeners:
                if isinstance(address, UnixAddress):
                    os.chown(address.path, engine.st_uid, engine.st_gid)
                    os.chmod(address.path, stat.S_IMODE(engine.st_mode))
        except OSError as error:
            effect = "only root may use the Docker API proxy"
            failures.report("proxy users", Code.DOCKER_SERVICE_FAILED, effect, error, _RESTART)
        else:
            failures.resolved("proxy users")

    def _open(self, address: ListenAddress) -> int:
        """Listen on an address. Returns the inode of its socket file; 0 without one."""
        listener = listen(address)
        inode = os.lstat(address.path).st_ino if isinstance(address, UnixAddress) else 0

        def welcome(connection: socket.socket) -> None:
            self._tasks.spawn(self._serve(address, connection))

        accepting = accept_connections(listener, welcome, "clients of the Docker API proxy")
        self._listeners[address] = _Listener(listener, inode, self._tasks.spawn(accepting))
        return inode

    async def _close(self, address: ListenAddress) -> None:
        listener = self._listeners[address]
        listener.accepting.cancel()
        await asyncio.gather(listener.accepting, return_exceptions=True)
        listener.sock.close()
        del self._listeners[address]

    async def _open_again(self, address: UnixAddress) -> int:
        if address in self._listeners:  # it is missing if the last attempt to open it failed
            await self._close(address)
        inode = self._open(address)
        self._open_to_users_of_engine()
        return inode

    async def _serve(self, address: ListenAddress, connection: socket.socket) -> None:
        client: Stream = PlainStream(connection)
        task = asyncio.current_task()
        assert task is not None
        # At the limit, a new client can displace another. Idle ones go first: see ``busy`` below.
        if not self._limit.enter(task, connection.fileno(), drop=task.cancel):
            log.error("a client of the Docker API proxy is turned away: there are too many")
            client.close()
            return
        try:
            if isinstance(address, TcpAddress):
                client = await self._over_tcp(connection)
            await self._handler.serve(client, received=lambda: self._limit.busy(task))
        except OSError as error:
            log.debug("a client of the Docker API proxy is gone: %s", error)
        except UserError as error:
            log.info("a client of the Docker API proxy is refused: %s", error)
        except Exception:
            log.exception("internal error in the Docker API proxy")
        finally:
            self._limit.leave(task)
            client.close()

    async def _over_tcp(self, connection: socket.socket) -> Stream:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        plain = PlainStream(connection)
        assert self._tls is not None
        await self._tls.follow_engine(self._engine.socket)  # Docker may have restarted a moment ago
        if (context := self._tls.current()) is None:
            return plain
        stream = TlsStream(plain, context)
        await stream.handshake()
        return stream

    async def _connect_to_engine(self) -> Stream:
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            stream = PlainStream(connection)
            await asyncio.get_running_loop().sock_connect(connection, self._engine.socket)
        except BaseException:
            connection.close()
            raise
        return stream

    async def _attach(self, container_id: str) -> None:
        """Attach a container that waits to start. Raises UserError or StorageError.

        A container is attached only once per start. Any of its processes can run the wait helper again, and
        that must not undo a user's detach.
        """
        inspected = await self._engine.inspect(container_id)
        options = self._joining.options
        wanted = addresses_wanted(
            inspected.config.env or (), inspected.host_config.network_mode, options.no_default_ipalloc
        )
        started_at = inspected.state.started_at.encode()
        if wanted is None:  # the container's settings say not to attach it
            return
        if self._memory.values.get(inspected.id) == started_at:
            return
        await self._daemon.attach(
            AttachRequest(
                container=ContainerRef(inspected.id, netns_path="", hostname=None),
                addresses=wanted,
                without_dns=options.without_dns,
                rewrite_hosts=not options.no_rewrite_hosts,
                no_multicast_route=options.no_multicast_route,
            )
        )
        self._memory.put(inspected.id, started_at)


def _as_docker_host(address: ListenAddress) -> str:
    return f"unix://{address}" if isinstance(address, UnixAddress) else f"tcp://{address}"
