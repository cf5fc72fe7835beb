"""DNS over TCP, for answers that are too long for UDP (RFC 7766).

Queries of one connection are answered one after another. Idle connections are closed after a timeout. If
there are too many, the container with the most loses one.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable

from tulle.host.client_limit import ClientLimit
from tulle.host.dns.udp import NO_PORT, Address, address_of
from tulle.host.tasks import Tasks
from tulle.names.resolver import Answers, Verdict

ForwardOverTcp = Callable[[bytes, Address], AsyncIterator[bytes]]
"""Forwards a query, and yields the messages of the answer."""

MAX_CONNECTIONS = 100
IDLE_AFTER = 10.0
"""Seconds for receiving a query or sending an answer."""


class TcpPort:
    """A bound socket and its connections. For the parameters see ``UdpPort``."""

    def __init__(
        self, bound: socket.socket, resolver: Answers, forward: ForwardOverTcp, deferred_from: int = NO_PORT
    ) -> None:
        self._deferred_from = deferred_from
        self._socket = bound
        self._resolver = resolver
        self._forward = forward
        self._server: asyncio.Server | None = None
        self._connections = Tasks()
        self._limit = ClientLimit(MAX_CONNECTIONS)
        self.queries = 0

    async def start(self) -> None:
        """Start answering."""
        self._server = await asyncio.start_server(self._accept, sock=self._socket)

    @property
    def is_idle(self) -> bool:
        return not self._connections

    def stop_listening(self) -> None:
        """Accept no more connections."""
        if self._server is not None:
            self._server.close()

    async def close(self) -> None:
        """Close the port and all connections."""
        self.stop_listening()
        await self._connections.stop()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        descriptor = writer.get_extra_info("socket").fileno()
        peer = writer.get_extra_info("peername")
        if self._limit.enter(writer, descriptor, writer.transport.abort, owner=peer and peer[0]):
            self._connections.spawn(self._serve(reader, writer))
        else:
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer queries until the client disconnects, is idle for too long, or sends something invalid."""
        try:
            client = _client(writer)
            source = address_of(client).packed
            while True:
                query = await receive(reader)
                self.queries += 1
                reply = self._resolver.answer_tcp(query, source)
                if reply is Verdict.DROP:
                    return
                if isinstance(reply, bytes) and client[1] < self._deferred_from:
                    await _send(writer, reply)
                else:
                    await self._send_forwarded(query, client, writer)
        except (EOFError, OSError):  # includes TimeoutError; all are normal ends of a connection
            writer.transport.abort()
        finally:
            self._limit.leave(writer)
            writer.close()

    async def _send_forwarded(self, query: bytes, client: Address, writer: asyncio.StreamWriter) -> None:
        self._limit.busy(writer)
        try:
            async for message in self._forward(query, client):
                await _send(writer, message)
        finally:
            self._limit.idle(writer)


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


def _client(writer: asyncio.StreamWriter) -> Address:
    """The address of a client. Raises OSError if it has disconnected."""
    client: Address | None = writer.get_extra_info("peername")
    if client is None:
        raise ConnectionResetError
    return client
