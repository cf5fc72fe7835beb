"""DNS over TCP, for answers that are too long for UDP (RFC 7766).

Queries of one connection are answered one after another. Idle connections are closed after a timeout. At
``MAX_CONNECTIONS``, a new connection evicts a connection of the container that has the most, preferably an
idle one. A connection whose query waits for other hosts' names is treated as idle, so that it never keeps out
a query for an external name.
"""

import asyncio
import fcntl
import logging
import socket
from collections.abc import AsyncIterator, Callable

from tulle.host.concurrency.tasks import Tasks
from tulle.host.dns.udp import NO_PORT, Address, address_of
from tulle.host.sockets.client_limit import ClientLimit, file_limit
from tulle.names.resolver import Answers, Verdict

log = logging.getLogger(__name__)

ForwardOverTcp = Callable[[bytes, Address], AsyncIterator[bytes]]
"""Forwards a query, and yields the messages of the answer."""

MAX_CONNECTIONS = 100
IDLE_AFTER = 10.0
"""Seconds for receiving a query or sending an answer."""

_BATCH = 8
"""Connections to accept before the event loop continues. A whole backlog would exceed ``MAX_CONNECTIONS``,
and displace clients whose query was not read yet."""
_RETRY_DELAY = 1.0  # seconds after ``accept`` has failed
_HIGH_DESCRIPTOR = 4096  # see ``_renumbered``


class TcpPort:
    """Accepts TCP connections on a bound socket, and answers their DNS queries.

    ``forward`` gets the queries that ``resolver`` does not answer. It also gets all queries from source port
    ``deferred_from`` upwards; the default is above all ports. A container's DNS redirection gives a query
    such a port if it may have been meant for another server (``redirect_rules.UNVERIFIED_PORTS``).
    """

    def __init__(
        self, bound: socket.socket, resolver: Answers, forward: ForwardOverTcp, deferred_from: int = NO_PORT
    ) -> None:
        self._deferred_from = deferred_from
        self._socket = _renumbered(bound)
        self._socket.setblocking(False)
        self._resolver = resolver
        self._forward = forward
        self._connections = Tasks()
        self._limit = ClientLimit(MAX_CONNECTIONS)
        self._retry: asyncio.TimerHandle | None = None
        self.queries = 0

    def start(self) -> None:
        """Start answering.

        This does not use ``asyncio.Server``, which drops the connections that it is still setting up when it
        is closed (https://github.com/python/cpython/issues/109564).
        """
        asyncio.get_running_loop().add_reader(self._socket, self._accept, _BATCH)

    @property
    def is_idle(self) -> bool:
        return not self._connections

    def pause(self) -> None:
        """Leave further connections in the backlog."""
        if self._retry is not None:
            self._retry.cancel()
        if self._socket.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._socket)

    def stop_listening(self) -> None:
        """Close the listening socket. The connections in its backlog are accepted first, or they would be
        reset.
        """
        self._accept(socket.SOMAXCONN)
        self.pause()
        self._socket.close()

    async def close(self) -> None:
        self.pause()
        self._socket.close()
        await self._connections.stop()

    def _accept(self, count: int) -> None:
        for _ in range(count):
            try:
                connection, client = self._socket.accept()
            except BlockingIOError, ConnectionError:
                return
            except OSError as error:  # for example no file descriptors: the socket stays readable
                log.error("DNS clients over TCP have to wait: %s", error)
                self.pause()
                self._retry = asyncio.get_running_loop().call_later(_RETRY_DELAY, self.start)
                return
            self._connections.spawn(self._admit(connection, client))

    async def _admit(self, connection: socket.socket, client: Address) -> None:
        reader, writer = await asyncio.open_connection(sock=connection)
        task = asyncio.current_task()
        assert task is not None

        def drop() -> None:
            writer.transport.abort()
            task.cancel()  # a waiting query would not notice the closed connection

        if self._limit.enter(writer, connection.fileno(), drop, source=client[0]):
            await self._serve(reader, writer, client)
        else:
            writer.transport.abort()

    async def _serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, client: Address
    ) -> None:
        """Answer queries until the client disconnects, is idle for too long, or sends something invalid."""
        try:
            source, source_port = address_of(client).packed, client[1]
            while True:
                query = await receive(reader)
                self.queries += 1
                reply = self._resolver.answer_tcp(query, source)  # the answer as bytes, or a ``Verdict``
                if reply is Verdict.DROP:
                    return
                if isinstance(reply, bytes) and source_port < self._deferred_from:
                    await _send(writer, reply)
                else:
                    await self._send_forwarded(query, client, writer)
        except EOFError, OSError:  # includes TimeoutError; all are normal ends of a connection
            writer.transport.abort()
        finally:
            self._limit.leave(writer)
            writer.close()

    async def _send_forwarded(self, query: bytes, client: Address, writer: asyncio.StreamWriter) -> None:
        # Busy connections are evicted last. A query that may wait for other hosts' names stays idle.
        if not self._resolver.may_wait(query, address_of(client).packed):
            self._limit.busy(writer)
        try:
            async for message in self._forward(query, client):
                await _send(writer, message)
        finally:
            self._limit.idle(writer)


def _renumbered(listener: socket.socket) -> socket.socket:
    """Give a listener a higher descriptor than its connections, so that it is closed first if the daemon
    dies.

    Linux closes a dead process's highest descriptors first. If a connection were closed before the listener,
    its client would reconnect to the dying process, and so waste its last attempt. Go's resolver looks up A
    and AAAA records together, and would then report the one successful half as the whole answer.
    """
    with listener:
        lowest = min(_HIGH_DESCRIPTOR, file_limit() // 2)
        return socket.socket(fileno=fcntl.fcntl(listener, fcntl.F_DUPFD_CLOEXEC, lowest))


async def _send(writer: asyncio.StreamWriter, message: bytes) -> None:
    writer.write(framed(message))
    async with asyncio.timeout(IDLE_AFTER):
        await writer.drain()


def framed(message: bytes) -> bytes:
    """A message with its length before it, as it is sent over TCP."""
    return len(message).to_bytes(2, "big") + message


async def receive(reader: asyncio.StreamReader) -> bytes:
    """The next message of a connection. Raises EOFError at its end, TimeoutError after IDLE_AFTER."""
    async with asyncio.timeout(IDLE_AFTER):
        size = await reader.readexactly(2)
        return await reader.readexactly(int.from_bytes(size, "big"))
