"""Encodes and decodes the ancillary data (cmsg) of the sleeve's UDP socket: the size of each datagram in a
buffer of several (GSO and GRO), and the address of this host from which a datagram is sent, or at which it
has arrived.

The data has two forms. ``send_from`` and ``read`` use the tuples of Python's socket module (``Control``).
``encode`` and ``decode`` use the kernel's bytes, for the system calls that ``sendmsg`` makes directly.
"""

import socket
import struct
from collections.abc import Iterator
from functools import lru_cache

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.host.sockets.msghdr import CONTROL_HEAD
from tulle.host.sockets.socket_addresses import for_socket, from_socket

UDP_GRO, _UDP_SEGMENT = 104, 103
"""Linux's socket options for receiving and for sending several datagrams in one buffer."""
# The size of each datagram in such a buffer, which has another C type in each direction.
_SENT_SIZE = struct.Struct("=H")  # in ``_UDP_SEGMENT``
_RECEIVED_SIZE = struct.Struct("=i")  # in ``UDP_GRO``
_INFO_4, _INFO_6 = struct.Struct("=4x4s4x"), struct.Struct("=16s4x")
"""``struct in_pktinfo`` and ``struct in6_pktinfo``, without an interface."""

SPACE = socket.CMSG_SPACE(_RECEIVED_SIZE.size) + socket.CMSG_SPACE(_INFO_6.size)
"""Bytes for all control messages of one call."""

Control = tuple[int, int, bytes]
"""Level, type and data, as the socket module has them."""


class Source(UdpAddress):
    """The sender of a datagram. ``local``: the address of this host to which it was sent; "" if unknown."""

    local: str = ""


def source_at(address: tuple[str, int], local: str) -> Source:
    source = Source(*address)
    source.local = local
    return source


def request_local_addresses(bound: socket.socket) -> None:
    """Have the kernel report the destination of each datagram. A dual-stack socket maps IPv4 addresses."""
    if bound.family == socket.AF_INET6:
        bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
    else:
        bound.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)


@lru_cache(maxsize=256)
def send_from(local: str, family: int) -> Control:
    """The control message that sets the source address."""
    packed = socket.inet_pton(family, for_socket((local, 0), family)[0])
    if family == socket.AF_INET6:
        return socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, _INFO_6.pack(packed)
    return socket.IPPROTO_IP, socket.IP_PKTINFO, _INFO_4.pack(packed)


@lru_cache(maxsize=256)
def encode(segment: int, local: str, family: int) -> bytes:
    """The control data for datagrams of ``segment`` bytes (0: for one), from ``local`` ("": any address)."""
    controls: list[Control] = [send_from(local, family)] if local else []
    if segment:
        controls.append((socket.IPPROTO_UDP, _UDP_SEGMENT, _SENT_SIZE.pack(segment)))
    return b"".join(_pack(*control) for control in controls)


def _pack(level: int, kind: int, data: bytes) -> bytes:
    """One control message: ``struct cmsghdr``, the data, and padding for alignment."""
    head = CONTROL_HEAD.pack(socket.CMSG_LEN(len(data)), level, kind)
    return (head + data).ljust(socket.CMSG_SPACE(len(data)), b"\0")


@lru_cache(maxsize=256)
def read(controls: tuple[Control, ...]) -> tuple[int, str]:
    """The size of received datagrams (0: there is only one), and their destination ("": unknown)."""
    datagram_size, local = 0, ""
    for level, _, data in controls:
        if level == socket.IPPROTO_UDP:
            (datagram_size,) = _RECEIVED_SIZE.unpack_from(data)
        elif level == socket.IPPROTO_IPV6:
            local, _ = from_socket((socket.inet_ntop(socket.AF_INET6, *_INFO_6.unpack(data)), 0))
        else:  # IP_PKTINFO
            local = socket.inet_ntoa(*_INFO_4.unpack(data))
    return datagram_size, local


@lru_cache(maxsize=256)
def decode(data: bytes) -> tuple[int, str]:
    """Like ``read``, for the control data as the kernel wrote it."""
    return read(tuple(_split(data)))


def _split(data: bytes) -> Iterator[Control]:
    while len(data) >= CONTROL_HEAD.size:
        length, level, kind = CONTROL_HEAD.unpack_from(data)
        yield level, kind, data[CONTROL_HEAD.size : length]
        data = data[socket.CMSG_SPACE(length - CONTROL_HEAD.size) :]
