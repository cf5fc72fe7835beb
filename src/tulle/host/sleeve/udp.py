"""The sleeve's socket: sends and receives batches on the mesh's UDP port, over IPv4 and IPv6.

The kernel splits a buffer into datagrams of a given size (UDP_SEGMENT), and returns datagrams of one size and
source as one buffer (UDP_GRO). Datagrams are sent with the IP flag DF (don't fragment), except some to Weave
Net peers. The kernel's path MTU is ignored, because ``datapath.sleeve`` measures the MTU itself.
"""

import contextlib
import errno
import socket
import struct
from collections.abc import Collection, Iterator, Sequence
from typing import Protocol

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.errors import UserError
from tulle.host.sleeve import control_messages
from tulle.host.sleeve.backpressure import Backpressure
from tulle.host.sleeve.control_messages import SPACE, UDP_GRO, Source, send_from, source_at
from tulle.host.sleeve.sendmsg import QueuedData, Received, Receiving, Sending
from tulle.host.sockets import socket_filter
from tulle.host.sockets.msghdr import Vectors
from tulle.host.sockets.socket_addresses import bound_socket, for_socket, from_socket
from tulle.host.sockets.socket_buffers import set_buffer_size

_IP_MTU_DISCOVER, _IPV6_MTU_DISCOVER = 10, 23  # socket options, with the next two values
_PMTUDISC_DONT = 0  # do not set DF
_PMTUDISC_PROBE = 3  # set DF, and ignore the kernel's path MTU
_SO_MEMINFO, _MEMINFO, _MEMINFO_DROPS = 55, struct.Struct("=9I"), 8

RECEIVE_BUFFER = 8 << 20
"""Bytes that may wait while the daemon is busy: 10 ms at 6 Gbit/s."""

SEND_BUFFER = 1 << 17
"""Bytes that may wait for the network interface; a longer queue would only increase the latency. The kernel
doubles the value for its own overhead."""

SEND_RESERVE = 1 << 18
"""Further bytes for the daemon's own messages (``using_reserve``). It must be well above 64 KB, because
frames can already exceed ``SEND_BUFFER`` by one GSO packet.
"""

MAX_SEGMENTS = 64
MAX_BYTES = 65507
"""The kernel's limits for the datagrams and bytes of one GSO buffer."""

_PIECES = 2  # of each datagram in ``send_many``: its header and its body

Buffer = bytes | bytearray | memoryview


class Datagrams(Protocol):
    """Sends the datagrams of a path; see ``UdpSocket``."""

    def send(self, pieces: Sequence[Buffer], endpoint: UdpAddress, df: bool = True, local: str = "") -> int:
        """Send one datagram."""

    def send_many(
        self, pieces: Vectors, count: int, length: int, together: int, endpoint: UdpAddress, local: str = ""
    ) -> None:
        """Send many datagrams of one length."""


class UdpSocket:
    """The one UDP socket through which the sleeve reaches all peers.

    Two counters report losses: ``unsent`` for outgoing datagrams that the kernel did not accept, and
    ``refused`` for incoming datagrams. A ``Vectors`` is an array of ``struct iovec`` for a list of buffers.
    """

    def __init__(self, port: int, address: str = "") -> None:
        """Raises UserError if the port is taken."""
        self.unsent = 0
        self._last_name: object = None  # the last sender's socket address; ``_source`` caches its conversion
        self._source = Source("0.0.0.0", 0)
        try:
            self._socket = bound_socket(socket.SOCK_DGRAM, address, port)
        except OSError as error:
            text = f"UDP port {port} cannot be opened: {error.strerror}; choose another with --port"
            raise UserError(text, 409) from error
        self._family = self._socket.family
        self._configure()
        self._backpressure = Backpressure(self.fileno())
        self._sending = Sending(self._socket, self._backpressure, self._send_failed)
        self._receiving = Receiving(self.fileno())

    def fileno(self) -> int:
        return self._socket.fileno()

    @property
    def port(self) -> int:
        return int(self._socket.getsockname()[1])

    def set_gro(self, is_on: bool) -> None:
        """Set whether the kernel may merge the datagrams that arrive at this port."""
        self._socket.setsockopt(socket.IPPROTO_UDP, UDP_GRO, is_on)

    def accept_only(self, prefixes: Collection[bytes]) -> None:
        """Let the kernel drop datagrams that begin with none of these values; see ``socket_filter``."""
        socket_filter.accept_only(self._socket, prefixes)

    @property
    def refused(self) -> int:
        """The number of datagrams that the kernel dropped: by the filter, or because the queue was full."""
        memory = self._socket.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO.size)
        return int(_MEMINFO.unpack(memory)[_MEMINFO_DROPS]) if len(memory) == _MEMINFO.size else 0

    def receive_one(self, buffer: memoryview) -> Received | None:
        """Receive datagrams of one source that the kernel has combined; None if none wait."""
        try:
            size, control, _, name = self._socket.recvmsg_into([buffer], SPACE)
        except BlockingIOError, InterruptedError:
            return None
        except OSError as error:
            if error.errno in _EARLIER_SEND_ERRORS:
                return None
            raise
        # ``stride``: the size of each combined datagram, or 0. ``local``: the address at which they arrived.
        stride, local = control_messages.read(tuple(control))
        if name != self._last_name or local != self._source.local:
            self._last_name, self._source = name, source_at(from_socket(name), local)
        return size, stride or size, self._source

    def receive(self, rooms: Sequence[Vectors]) -> list[Received]:
        """Like ``receive_one``, for several buffers in one system call. Each of the ``rooms`` is the
        scatter list of one buffer. Returns one result for each filled buffer.
        """
        try:
            return self._receiving.receive(rooms)
        except OSError as error:
            if error.errno in _EARLIER_SEND_ERRORS:
                return []
            raise

    def send(self, pieces: Sequence[Buffer], endpoint: UdpAddress, df: bool = True, local: str = "") -> int:
        """Send one datagram; without ``df`` the network may fragment it. Returns 0 or the error number.

        ``local``: the source address. If it is "" or this host has lost it, the routing table chooses.
        """
        if self._sending.waiting:  # it must not overtake the queued datagrams
            self._sending.flush()
        error_number = self._send_now(pieces, endpoint, df, local)
        if error_number == errno.EAGAIN and self._backpressure.wait_for_room():
            error_number = self._send_now(pieces, endpoint, df, local)
        if local and error_number in _SOURCE_ERRORS:
            return self.send(pieces, endpoint, df)
        if error_number:
            self.unsent += 1
        return error_number

    def _send_now(self, pieces: Sequence[Buffer], endpoint: UdpAddress, df: bool, local: str) -> int:
        try:
            name = for_socket(endpoint, self._family)
            control = (send_from(local, self._family),) if local else ()
            if df:
                self._socket.sendmsg(pieces, control, 0, name)
            else:
                with self._without_df():
                    self._socket.sendmsg(pieces, control, 0, name)
        except OSError as error:
            return error.errno or errno.EIO
        return 0

    def send_many(
        self, pieces: Vectors, count: int, length: int, together: int, endpoint: UdpAddress, local: str = ""
    ) -> None:
        """Send ``count`` datagrams of ``length`` bytes (the last may be shorter). Each has two ``pieces``, a
        header and a body. They are queued until ``flush``, or until ``sendmsg.MAX_MESSAGES`` others wait.

        Every ``together`` datagrams were encrypted as one unit. A unit is sent in one GSO buffer if possible,
        so that the receiver also gets it in one read. Datagrams that the kernel refuses are lost.
        """
        if count <= MAX_SEGMENTS and count * length <= MAX_BYTES:
            segment_size = length if count > 1 else 0  # 0: a single datagram needs no GSO
            self._sending.post(QueuedData(endpoint, pieces, 0, _PIECES * count, segment_size, local))
            return
        limit = min(MAX_SEGMENTS, MAX_BYTES // length)
        limit = ((limit // together) * together) or limit  # whole units, if one fits
        for start in range(0, count, limit):
            datagrams = min(limit, count - start)
            first_piece, piece_count = _PIECES * start, _PIECES * datagrams
            segment_size = length if datagrams > 1 else 0
            self._sending.post(QueuedData(endpoint, pieces, first_piece, piece_count, segment_size, local))

    def send_alike(self, data: bytes, length: int, endpoint: UdpAddress) -> None:
        """Send datagrams of ``length`` bytes that are stored one after the other; the last may be shorter."""
        whole = memoryview(bytearray(data))
        pieces = Vectors([whole[at : at + length] for at in range(0, len(whole), length)])
        limit = min(MAX_SEGMENTS, MAX_BYTES // length)
        for start in range(0, len(pieces.pieces), limit):
            datagrams = min(limit, len(pieces.pieces) - start)
            segment_size = length if datagrams > 1 else 0
            self._sending.post(QueuedData(endpoint, pieces, start, datagrams, segment_size))
        self._sending.flush()

    def flush(self) -> None:
        """Send what was queued."""
        self._sending.flush()

    def close(self) -> None:
        self._socket.close()

    @contextlib.contextmanager
    def using_reserve(self) -> Iterator[None]:
        """Enlarge the send buffer temporarily, for the daemon's own messages.

        Frames for one slow uplink can fill the regular buffer. If probes could not be sent then, all paths
        would fail.
        """
        set_buffer_size(self._socket, socket.SO_SNDBUF, SEND_BUFFER + SEND_RESERVE)
        try:
            yield
        finally:
            set_buffer_size(self._socket, socket.SO_SNDBUF, SEND_BUFFER)

    @contextlib.contextmanager
    def _without_df(self) -> Iterator[None]:
        """Let datagrams be fragmented. Only Weave Net peers need this, so it covers only IPv4."""
        self._socket.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_DONT)
        try:
            yield
        finally:
            self._socket.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)

    def _send_failed(self, error_number: int, queued: QueuedData) -> None:
        """Handle a queued GSO buffer that the kernel has refused with this error.

        If the interface cannot split it (EIO), or its source address is gone, its datagrams are sent one by
        one. Otherwise they are lost.
        """
        buffers = queued.pieces.pieces[queued.first : queued.first + queued.buffer_count]
        size = sum(map(len, buffers))
        datagrams = -(-size // queued.segment_size) if queued.segment_size else 1  # rounded up
        lost_source = queued.local and error_number in _SOURCE_ERRORS
        cannot_split = error_number == errno.EIO and datagrams != 1
        if not (lost_source or cannot_split):
            self.unsent += datagrams
            return
        pieces_each = queued.buffer_count // datagrams
        for first in range(queued.first, queued.first + queued.buffer_count, pieces_each):
            self.send((queued.pieces.join(first, pieces_each),), queued.endpoint, local=queued.local)

    def _configure(self) -> None:
        own = self._socket
        own.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
        if own.family == socket.AF_INET6:
            own.setsockopt(socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE)
        self.set_gro(True)
        if own.getsockname()[0] in ("0.0.0.0", "::"):  # datagrams can arrive at any address of this host
            control_messages.request_local_addresses(own)
        own.setblocking(False)
        set_buffer_size(own, socket.SO_SNDBUF, SEND_BUFFER)
        set_buffer_size(own, socket.SO_RCVBUF, RECEIVE_BUFFER)


_EARLIER_SEND_ERRORS = {errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EMSGSIZE}
"""Errors on receiving that were caused by datagrams sent before."""
_SOURCE_ERRORS = {errno.EINVAL, errno.ENETUNREACH}
"""Errors on sending from an address that this host does not have."""
