"""Receives notifications from the kernel (netlink multicast groups), and splits netlink datagrams into
messages and attributes.

Some subscriptions have a socket filter, a classic BPF program with which the kernel drops unwanted datagrams.
An instruction is (operation, instructions to skip if equal, instructions to skip if not, value).
"""

import asyncio
import errno
import socket
import struct
from collections.abc import Callable, Iterable, Iterator

from tulle.host.sockets import socket_filter
from tulle.host.sockets.socket_buffers import set_buffer_size

ROUTING, NETFILTER = 0, 12
"""Netlink families: routing (links, addresses, bridges) and nftables."""
LINKS, PROGRAMS, MEMBERSHIPS = 1, 4, 26
"""Groups of ``ROUTING``: links, tc programs, and the members of multicast groups behind a bridge."""
ADDRESSES, ROUTES, RULES, SETTINGS = 5, 7, 8, 24  # groups of ``ROUTING`` for IPv4
IPV6_ADDRESSES, IPV6_ROUTES, IPV6_RULES = 9, 11, 19
NFTABLES = 7
"""The group of ``NETFILTER`` that reports changes of nftables."""

_SOL_NETLINK, _ADD_MEMBERSHIP, _LISTEN_ALL_NSID = 270, 1, 8
_NAMESPACE_ID = struct.Struct("=i")
_ATTACH_EBPF = 50  # SO_ATTACH_BPF
_HEADER = struct.Struct("=IHHII")  # of a message: length, type, flags, sequence number, sender's port
_ATTRIBUTE = struct.Struct("=HH")  # the header of an attribute: length, type
_TYPE_BITS = 0x3FFF  # an attribute's type without its flags
_MAX_DATAGRAM_SIZE = 1 << 18
_DATAGRAMS_PER_TURN = 64
_PAUSED_QUEUE_SIZE = 1 << 20
_NEWLINK, _DELLINK = 16, 17
_TYPE_OFFSET, _ROUTE_OFFSET, _LINK_NAME_OFFSET = 4, 16, 32  # in a message, for socket filters
_DOCKER_VETH_NAME = _ATTRIBUTE.pack(16, 3) + b"veth"  # length 16, type 3
"""How the attribute IFLA_IFNAME begins for Docker's veths, named "veth" and seven more characters."""

LATER = 0.1
"""Seconds of ``pause`` for readers that are in no hurry. Connecting a container causes dozens of
notifications, and reading each immediately would slow down the thread that connects it.
"""


class Notifications:
    """A subscription to netlink multicast groups: passes each datagram to ``take``, in the running event
    loop, until it is closed.

    ``missed`` is called when notifications were lost because the socket's queue was full. With ``pause``, the
    socket is not read for that many seconds after its queue was emptied, so that notifications are handled in
    batches.
    """

    def __init__(
        self,
        family: int,
        groups: int | Iterable[int],
        take: Callable[[bytes], None],
        missed: Callable[[], None],
        pause: float = 0.0,
    ) -> None:
        self._take, self._pause = take, pause
        self._missed = missed
        self._socket = socket.socket(
            socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK, family
        )
        self._socket.bind((0, 0))
        if pause:
            set_buffer_size(self._socket, socket.SO_RCVBUF, _PAUSED_QUEUE_SIZE)
        for group in (groups,) if isinstance(groups, int) else groups:
            self._socket.setsockopt(_SOL_NETLINK, _ADD_MEMBERSHIP, group)
        self._loop = asyncio.get_running_loop()
        self._listen()

    def accept_only(self, kind: int) -> None:
        """Have the kernel drop datagrams whose first message is not of this type, if it
        accepts the filter.
        """
        is_kind = (socket_filter.EQUAL, 0, 1, socket.htons(kind))
        load = (socket_filter.LOAD_HALF, 0, 0, _TYPE_OFFSET)
        socket_filter.attach(self._socket, [load, is_kind, socket_filter.TAKE, socket_filter.DROP])

    def ignore_bridge_containers(self) -> None:
        """Have the kernel drop the messages about the veths of Docker's bridges, if it accepts the filter."""
        # Drop NEWLINK and DELLINK messages whose name attribute starts with _DOCKER_VETH_NAME. The
        # skips "if not" (5, 3 and 1) all jump to TAKE.
        program = [
            (socket_filter.LOAD_HALF, 0, 0, _TYPE_OFFSET),
            (socket_filter.EQUAL, 1, 0, socket.htons(_NEWLINK)),
            (socket_filter.EQUAL, 0, 5, socket.htons(_DELLINK)),
            (socket_filter.LOAD_WORD, 0, 0, _LINK_NAME_OFFSET),
            (socket_filter.EQUAL, 0, 3, int.from_bytes(_DOCKER_VETH_NAME[:4])),
            (socket_filter.LOAD_WORD, 0, 0, _LINK_NAME_OFFSET + 4),
            (socket_filter.EQUAL, 0, 1, int.from_bytes(_DOCKER_VETH_NAME[4:])),
        ]
        socket_filter.attach(self._socket, [*program, socket_filter.DROP, socket_filter.TAKE])

    def filter_with(self, program: int) -> None:
        """Have the kernel run the eBPF program with this descriptor for each datagram, as it is sent."""
        self._socket.setsockopt(socket.SOL_SOCKET, _ATTACH_EBPF, program)

    def close(self) -> None:
        """Stop receiving. May be called twice, and after the end of the loop."""
        if self._socket.fileno() >= 0:
            if not self._loop.is_closed():
                self._loop.remove_reader(self._socket.fileno())
            self._socket.close()

    def _listen(self) -> None:
        if self._socket.fileno() >= 0:
            self._loop.add_reader(self._socket.fileno(), self._read)

    def _read(self) -> None:
        for _ in range(_DATAGRAMS_PER_TURN):
            if self._socket.fileno() < 0:
                return
            try:
                data = self._receive()
            except BlockingIOError:
                if self._pause:
                    self._loop.remove_reader(self._socket.fileno())
                    self._loop.call_later(self._pause, self._listen)
                return
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                self._missed()
            else:
                self._take(data)

    def _receive(self) -> bytes:
        return self._socket.recv(_MAX_DATAGRAM_SIZE)


class DefaultRouteNotifications(Notifications):
    """Calls ``changed`` when a default route changes in another network namespace. The argument is that
    namespace's id, as in ``Link.peer_namespace``.

    Unlike a socket inside a namespace, this does not keep the namespace alive. Raises PermissionError without
    the capability NET_BROADCAST.
    """

    def __init__(self, changed: Callable[[int], None], missed: Callable[[], None]) -> None:
        self._changed = changed
        self._namespace = -1  # the id of the namespace that the last datagram came from
        super().__init__(ROUTING, (ROUTES, IPV6_ROUTES), self._report, missed)
        try:
            self._socket.setsockopt(_SOL_NETLINK, _LISTEN_ALL_NSID, 1)
        except OSError:
            self.close()
            raise
        # A route message begins with its family and its prefix length, which is 0 for a default route.
        program = [
            (socket_filter.LOAD_HALF, 0, 0, _ROUTE_OFFSET),
            (socket_filter.EQUAL, 1, 0, socket.AF_INET << 8),
            (socket_filter.EQUAL, 0, 1, socket.AF_INET6 << 8),
        ]
        socket_filter.attach(self._socket, [*program, socket_filter.TAKE, socket_filter.DROP])

    def _receive(self) -> bytes:
        data, extras, _, _ = self._socket.recvmsg(_HEADER.size, socket.CMSG_SPACE(_NAMESPACE_ID.size))
        self._namespace = _NAMESPACE_ID.unpack(extras[0][2])[0] if extras else -1  # -1: the host's own
        return data

    def _report(self, data: bytes) -> None:
        if self._namespace >= 0:
            self._changed(self._namespace)


def messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """The type and body of each message in a datagram."""
    return ((kind, body) for kind, _, _, body in numbered_messages(data))


def numbered_messages(data: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    """The type, flags, sequence number and body of each message in a datagram."""
    offset = 0
    while offset + _HEADER.size <= len(data):
        length, kind, flags, sequence, _port = _HEADER.unpack_from(data, offset)
        yield kind, flags, sequence, data[offset + _HEADER.size : offset + length]
        offset += max((length + 3) & ~3, _HEADER.size)  # aligned to 4 bytes; a length of 0 must not loop


def sender(data: bytes) -> int:
    """The netlink port of the process that caused a datagram, usually its process id; 0 for the kernel."""
    return int.from_bytes(data[12:16], "little") if len(data) >= _HEADER.size else 0


def attributes(body: bytes) -> Iterator[tuple[int, bytes]]:
    """The type and content of each attribute in (a part of) a message's body.

    This runs hundreds of times for each new container, so it is written without calls of helper functions.
    """
    offset, last, unpack = 0, len(body) - 4, _ATTRIBUTE.unpack_from
    while offset <= last:
        length, kind = unpack(body, offset)
        yield kind & _TYPE_BITS, body[offset + 4 : offset + length]
        offset += ((length + 3) & ~3) or 4  # aligned to 4 bytes; a length of 0 must not loop
