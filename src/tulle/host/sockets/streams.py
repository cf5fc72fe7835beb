"""Two-way byte streams with half-close, as Docker clients need them: one direction may end while the other
continues.

asyncio's own streams close both directions of a TLS connection when the other side ends its direction
(``_call_eof_received`` and ``can_write_eof`` in Python 3.14's asyncio/sslproto.py). With them, ``docker run
-i`` over TLS would lose its output when its input ends.
"""

import asyncio
import contextlib
import os
import socket
import ssl
from collections.abc import Callable
from fcntl import fcntl
from typing import Protocol

CHUNK = 1 << 16
"""Bytes per read."""

_BULK = 1 << 20
"""After this many bytes, ``copy`` lets the kernel copy the rest of an unencrypted stream, with ``splice``."""

_PIPE_SIZE = 1 << 18
_SET_PIPE_SIZE = 1031  # F_SETPIPE_SZ
_HANDSHAKE_TIMEOUT = 20.0
"""Seconds for a TLS handshake."""


class Stream(Protocol):
    """A connection. Its errors are OSError."""

    async def receive(self) -> bytes:
        """Receive some bytes. The result is empty at the end of the stream."""

    async def send(self, data: bytes) -> None:
        """Send all of ``data``."""

    async def end(self) -> None:
        """Tell the other side that this side has finished sending. Receiving still works."""

    def close(self) -> None:
        """Close the connection. No other call may be in progress."""


class PlainStream:
    """A ``Stream`` without encryption."""

    def __init__(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self.socket = connection
        self._loop = asyncio.get_running_loop()

    async def receive(self) -> bytes:
        return await self._loop.sock_recv(self.socket, CHUNK)

    async def send(self, data: bytes) -> None:
        await self._loop.sock_sendall(self.socket, data)

    async def end(self) -> None:
        with contextlib.suppress(OSError):  # the other side has disconnected
            self.socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        self.socket.close()


class TlsStream:
    """A ``Stream`` with TLS over a plain one. Sending and receiving may overlap."""

    def __init__(self, plain: PlainStream, context: ssl.SSLContext, name: str | None = None) -> None:
        """``name`` is the expected name of the server; None: this side is the server."""
        self._plain = plain
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=name is None, server_hostname=name
        )
        self._sending = asyncio.Lock()

    async def handshake(self) -> None:
        """Must be called first. Raises OSError, which includes SSLError and TimeoutError."""
        async with asyncio.timeout(_HANDSHAKE_TIMEOUT):
            await self._until_done(self._tls.do_handshake)

    async def receive(self) -> bytes:
        try:
            data = await self._until_done(lambda: self._tls.read(CHUNK))
        except ssl.SSLZeroReturnError:
            return b""
        more = [data]  # add what has already arrived, because each read returns only one TLS record
        with contextlib.suppress(ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            while data and sum(map(len, more)) < CHUNK:
                data = self._tls.read(CHUNK)
                more.append(data)
        return b"".join(more)

    async def send(self, data: bytes) -> None:
        for start in range(0, len(data), CHUNK):
            self._tls.write(data[start : start + CHUNK])
            await self._flush()

    async def end(self) -> None:
        # Set the unread input aside, because OpenSSL treats incoming data as an error during the shutdown.
        unread = self._incoming.read()
        with contextlib.suppress(OSError):  # ``unwrap`` raises because the other side has not ended yet
            self._tls.unwrap()
        self._incoming.write(unread)
        with contextlib.suppress(OSError):
            await self._flush()

    def close(self) -> None:
        self._plain.close()

    async def _until_done[Result](self, step: Callable[[], Result]) -> Result:
        """Call a TLS operation, and give it data from the connection until it no longer needs more."""
        while True:
            try:
                result = step()
            except ssl.SSLWantReadError:
                await self._flush_unless_sending()
                data = await self._plain.receive()
                if not data:
                    raise ConnectionResetError("the connection was closed without an end of TLS") from None
                self._incoming.write(data)
            else:
                await self._flush_unless_sending()
                return result

    async def _flush_unless_sending(self) -> None:
        """Send the pending TLS output, unless another task is already sending.

        Waiting for that task could deadlock: the other side may not read until it can write, and it can only
        write while this side keeps receiving.
        """
        if not self._sending.locked():
            await self._flush()

    async def _flush(self) -> None:
        async with self._sending:
            while data := self._outgoing.read():
                await self._plain.send(data)


async def copy(source: Stream, target: Stream) -> None:
    """Copy a stream to its end, and end the target."""
    moved = 0
    while data := await source.receive():
        await target.send(data)
        moved += len(data)
        if moved > _BULK and isinstance(source, PlainStream) and isinstance(target, PlainStream):
            await _splice(source.socket, target.socket)
            break
    await target.end()


async def _splice(read: socket.socket, write: socket.socket) -> None:
    """Copy in the kernel, through a pipe."""
    outlet, inlet = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        with contextlib.suppress(OSError):  # the user's limit for pipes is reached: keep the default size
            fcntl(inlet, _SET_PIPE_SIZE, _PIPE_SIZE)
        while size := await _move(read.fileno(), inlet, _PIPE_SIZE, read, to_read=True):
            while size:
                size -= await _move(outlet, write.fileno(), size, write, to_read=False)
    finally:
        os.close(outlet)
        os.close(inlet)


async def _move(source: int, target: int, max_size: int, watched: socket.socket, *, to_read: bool) -> int:
    """Splice one piece from ``source`` to ``target``, and return its size; 0 at the end of the stream.

    If that would block, wait until the socket ``watched`` is readable (``to_read``) or writable.
    """
    while True:
        try:
            size = os.splice(source, target, max_size, flags=os.SPLICE_F_NONBLOCK | os.SPLICE_F_MOVE)
        except BlockingIOError:
            await _ready(watched, to_read=to_read)
        else:
            await asyncio.sleep(0)  # let other tasks run
            return size


async def _ready(watched: socket.socket, *, to_read: bool) -> None:
    loop = asyncio.get_running_loop()
    add, remove = (loop.add_reader, loop.remove_reader) if to_read else (loop.add_writer, loop.remove_writer)
    ready: asyncio.Future[None] = loop.create_future()
    add(watched, lambda: None if ready.done() else ready.set_result(None))
    try:
        await ready
    finally:
        remove(watched)
