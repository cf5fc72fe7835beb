"""The TCP connections between daemons: the I/O for the pure mesh.

Received bytes go to the mesh. Bytes to send are pulled from the mesh only as fast as the socket accepts them,
so while a socket is full, the mesh can merge the updates that wait for it.

Here, a link is any TCP connection, even during its handshake, and a ``LinkId`` is its number. Calls take this
path, in both directions: asyncio, ``_Link`` (one connection), ``Links`` (all of them), ``LinkHandler``.
"""

import asyncio
import contextlib
import errno
import itertools
import logging
import os
import socket
import struct
from typing import Protocol, cast

from tulle.errors import UserError
from tulle.host.sockets.client_limit import in_reserve
from tulle.host.sockets.socket_addresses import bound_socket, for_socket, from_socket
from tulle.mesh.mesh_events import Address, LinkId
from tulle.mesh.peer_addresses import is_ipv6
from tulle.mesh.tcp_options import DEAD_AFTER, KEEP_ALIVE, MSS, UNACKNOWLEDGED_AFTER
from tulle.mesh.views import DialFailure

log = logging.getLogger(__name__)

DIAL_TIMEOUT = 5.0
HIGH_WATER = 256 * 1024  # buffered bytes at which a connection stops taking data from the mesh
CLOSE_DELAY = 1.0
"""Seconds for the other end to read the reason why a connection is closed."""

_RESET = os.strerror(errno.ECONNRESET).lower()
RESET_ON_CLOSE = struct.pack("ii", 1, 0)  # ``struct linger``: on, for 0 seconds

_LAST_RECEIVED = struct.Struct("=52xII")
"""``tcpi_last_data_recv`` and ``tcpi_last_ack_recv`` of ``struct tcp_info``, in milliseconds."""


class LinkHandler(Protocol):
    """What ``Links`` calls. ``NodeRunner`` implements it, and passes the calls to the mesh."""

    def link_accepted(self, link: LinkId, remote: Address, local: Address) -> bool:
        """A peer connected; False rejects it."""

    def link_dialled(self, link: LinkId, target: Address, local: Address) -> None:
        """A connection to ``target`` was established."""

    def link_dial_failed(self, target: Address, reason: str, failure: DialFailure) -> None:
        """A connection to ``target`` failed."""

    def link_received(self, link: LinkId, data: bytes) -> None:
        """Data arrived."""

    def link_closed(self, link: LinkId, reason: str) -> None:
        """The other end or the network closed the connection."""

    def link_pull(self, link: LinkId) -> bytes:
        """The next bytes to send; empty when there are none."""


class Links:
    """Listens for and dials the mesh's TCP connections, numbers them, and reports to a ``LinkHandler``."""

    def __init__(self, handler: LinkHandler) -> None:
        self._handler = handler
        self._numbers = itertools.count(1)
        self._open: dict[LinkId, _Link] = {}
        self._closing: set[_Link] = set()  # have sent their final message, and are reset after CLOSE_DELAY
        self._any_lost = asyncio.Event()  # wakes ``closed`` when a connection has ended
        self._dials: set[asyncio.Task[None]] = set()  # all running dials
        self._connecting: dict[Address, asyncio.Task[None]] = {}  # the dials whose socket is not open yet
        self._may_dial = asyncio.Event()  # cleared by ``pause_dials``
        self._may_dial.set()
        self._server: asyncio.Server | None = None

    async def listen(self, host: str, port: int) -> None:
        """Accept peers on ``port`` of ``host`` (empty: every address). Raises UserError if in use."""
        loop = asyncio.get_running_loop()
        try:
            listener = bound_socket(socket.SOCK_STREAM, host, port)
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, MSS)
            self._server = await loop.create_server(
                lambda: _Link(self, self.next_number(), target=None), sock=listener
            )
        except OSError as error:
            raise UserError(_cannot_listen(error, host, port), 409) from error

    async def closed(self) -> None:
        """Wait a moment until the other ends have read why their connections are closed.

        This closes nothing itself: it waits for earlier calls of ``close_link`` with a final message.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_DELAY):
                while self._closing:
                    await self._any_lost.wait()
                    self._any_lost.clear()

    async def close(self) -> None:
        """Stop listening and drop every connection."""
        if self._server is not None:
            self._server.close()
        for dial in list(self._dials):
            dial.cancel()
        await asyncio.gather(*self._dials, return_exceptions=True)
        for link in [*self._open.values(), *self._closing]:
            link.drop()

    def next_number(self) -> LinkId:
        return LinkId(next(self._numbers))

    def dial(self, target: Address) -> None:
        """Connect in the background, in place of an earlier attempt. The handler gets the result."""
        if target in self._connecting:
            self._connecting[target].cancel()
        task = self._connecting[target] = asyncio.get_running_loop().create_task(self._dial(target))
        self._dials.add(task)
        task.add_done_callback(self._dials.discard)

    def pause_dials(self, max_seconds: float) -> None:
        """Delay new dials until ``resume_dials``, but at most for this time."""
        self._may_dial.clear()
        asyncio.get_running_loop().call_later(max_seconds, self.resume_dials)

    def resume_dials(self) -> None:
        self._may_dial.set()

    async def _dial(self, target: Address) -> None:
        loop = asyncio.get_running_loop()
        await self._may_dial.wait()
        try:
            async with asyncio.timeout(DIAL_TIMEOUT):
                try:
                    sock = await _connect(target)
                finally:
                    # A later ``dial`` of this target may have cancelled this task, and taken its entry.
                    if self._connecting.get(target) is asyncio.current_task():
                        del self._connecting[target]
                await loop.create_connection(lambda: _Link(self, self.next_number(), target), sock=sock)
        except TimeoutError:
            reason = f"no answer within {DIAL_TIMEOUT:.0f} s"
            self._handler.link_dial_failed(target, reason, DialFailure.SILENT)
        except OSError as error:
            closed = error.errno == errno.ECONNREFUSED
            failure = DialFailure.CLOSED if closed else DialFailure.SILENT
            self._handler.link_dial_failed(target, _reason(error), failure)

    def unacknowledged(self, now: float) -> list[LinkId]:
        """The connections on which the other machine's kernel has stopped replying. ``now`` is monotonic."""
        return [number for number, connection in self._open.items() if connection.is_unacknowledged(now)]

    def writable(self, link: LinkId) -> None:
        """The mesh has data for this link."""
        connection = self._open.get(link)
        if connection is not None:
            connection.write_pending()

    def close_link(self, link: LinkId, final_message: bytes | None = None) -> None:
        """Close immediately, or after sending ``final_message``. The handler is not called for it again."""
        connection = self._open.pop(link, None)
        if connection is not None and final_message is not None:
            self._closing.add(connection)
            connection.close_after(final_message)
        elif connection is not None:
            connection.drop()

    # -- called by ``_Link``

    def opened(self, connection: _Link, remote: Address, local: Address) -> bool:
        """Register an established connection; False rejects it."""
        self._open[connection.number] = connection
        if connection.target is not None:
            self._handler.link_dialled(connection.number, connection.target, local)
            return True
        accepted = self._handler.link_accepted(connection.number, remote, local)
        if not accepted:
            self._open.pop(connection.number, None)
        return accepted

    def failed_immediately(self, connection: _Link) -> None:
        """The other end reset a connection before its addresses could be read."""
        if connection.target is not None:
            self._handler.link_dial_failed(connection.target, _RESET, DialFailure.SILENT)

    def lost(self, connection: _Link, reason: str) -> None:
        """The other end or the network closed a connection."""
        self._closing.discard(connection)
        self._any_lost.set()
        if self._open.pop(connection.number, None) is not None:
            self._handler.link_closed(connection.number, reason)

    def received(self, number: LinkId, data: bytes) -> None:
        """Pass data to the handler, unless the link was closed meanwhile."""
        if number in self._open:
            self._handler.link_received(number, data)

    def pull(self, number: LinkId) -> bytes:
        """The next bytes to write for a link that is still open."""
        return self._handler.link_pull(number) if number in self._open else b""


class _Link(asyncio.Protocol):
    """The asyncio protocol of one TCP connection to another daemon, with flow control for the mesh's data."""

    def __init__(self, links: Links, number: LinkId, target: Address | None) -> None:
        self.number = number
        self.target = target  # None if the other end has dialled
        self._links = links
        self._transport: asyncio.Transport | None = None
        self._paused = False
        self._next_check_at = 0.0  # see ``is_unacknowledged``

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=HIGH_WATER)
        sock = cast(socket.socket, transport.get_extra_info("socket"))
        remote, local = transport.get_extra_info("peername"), transport.get_extra_info("sockname")
        if remote is None or local is None:  # already reset by the other end
            self._links.failed_immediately(self)
            self.drop()
            return
        # The last file descriptors are kept for the daemon's own needs, so that clients cannot use them up.
        if self.target is None and in_reserve(sock.fileno()):
            log.error("a connection from %s is refused: this process has too many open files", remote[0])
            self.drop()
            return
        # Close with a reset, like Weave Net, so that no ports stay in TIME_WAIT.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEP_ALIVE)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEP_ALIVE)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, DEAD_AFTER * 1000)
        if self._links.opened(self, from_socket(remote), from_socket(local)):
            self.write_pending()
        else:
            self.drop()

    def data_received(self, data: bytes) -> None:
        self._links.received(self.number, data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        reason = "connection closed by the peer" if exc is None else _reason(exc)
        self._links.lost(self, reason)

    def pause_writing(self) -> None:
        self._paused = True

    def resume_writing(self) -> None:
        self._paused = False
        asyncio.get_running_loop().call_soon(self.write_pending)  # not now: asyncio is still writing

    def is_unacknowledged(self, now: float) -> bool:
        """Whether nothing, not even an ACK, has arrived for ``UNACKNOWLEDGED_AFTER`` seconds.

        Asks the kernel only when that time can have passed, and at most twice a second.
        """
        if now < self._next_check_at or self._transport is None or self._transport.is_closing():
            return False
        sock = self._transport.get_extra_info("socket")
        tcp_info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_RECEIVED.size)
        silence: float = min(_LAST_RECEIVED.unpack(tcp_info)) / 1000
        self._next_check_at = now + max(UNACKNOWLEDGED_AFTER - silence, 0.5)
        return silence >= UNACKNOWLEDGED_AFTER

    def write_pending(self) -> None:
        """Write the data of the mesh until there is none or the socket is full."""
        while not self._paused and self._transport is not None and not self._transport.is_closing():
            data = self._links.pull(self.number)
            if not data:
                return
            self._transport.write(data)

    def close_after(self, final_message: bytes) -> None:
        """Send this, and reset the connection only a moment later, because a reset discards unread data."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(final_message)
            asyncio.get_running_loop().call_later(CLOSE_DELAY, self.drop)

    def drop(self) -> None:
        """Reset the connection."""
        if self._transport is not None:
            self._transport.abort()


async def _connect(target: Address) -> socket.socket:
    """A non-blocking TCP socket that is connected to ``target``. Raises OSError."""
    family = socket.AF_INET6 if is_ipv6(target[0]) else socket.AF_INET
    # Without IPPROTO_TCP, asyncio would not turn off Nagle's algorithm (its ``_set_nodelay``, Python 3.14).
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, MSS)
        await asyncio.get_running_loop().sock_connect(sock, for_socket(target, family))
    except BaseException:  # includes the cancellation by a timeout
        sock.close()
        raise
    return sock


def _cannot_listen(error: OSError, host: str, port: int) -> str:
    remedy = "stop what uses it, or choose another with --port"
    where = f"TCP port {port} of {host or 'this host'}"
    return f"cannot listen for peers on {where}: {_reason(error)}; {remedy}"


def _reason(error: Exception) -> str:
    """The system's text for this error, without the additions of asyncio."""
    code = error.errno if isinstance(error, OSError) else None
    return os.strerror(code).lower() if code else str(error).lower()
