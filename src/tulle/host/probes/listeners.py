"""Finds the listening sockets in this network namespace, with netlink ``sock_diag``.

On kernels without ``sock_diag``, it reads /proc instead, which is slower. Raspberry Pi OS needs that for UDP:
its bcm2711_defconfig lacks ``CONFIG_INET_UDP_DIAG``.
"""

import errno
import socket
import struct
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import NamedTuple

from tulle.host.netlink.netlink_socket import DUMP, NetlinkSocket
from tulle.host.netlink.notifications import attributes
from tulle.host.system.paths import path_exists

_SOCK_DIAG = 4  # the netlink family
_BY_FAMILY = 20  # the message type
_REQUEST = struct.Struct("=BBBxI48x")  # family, protocol, extensions, and a bit for each wanted state
_SOCKET = struct.Struct("=B3xH2x16s32xII8x")
"""Family, port, address, length of the accept queue, and backlog."""
_INODE = struct.Struct("=68xI")  # the last field of the same structure
_ONLY_IPV6 = 11  # the attribute with IPV6_V6ONLY
_LISTEN, _CLOSE = 10, 7
"""States of sockets that accept packets from any source: a TCP listener, and an unconnected UDP socket."""


class Listener(NamedTuple):
    """A socket that listens on a port."""

    address: IPv4Address | IPv6Address  # 0.0.0.0: it accepts IPv4 on all addresses
    is_full: bool  # its accept queue is full, so new connections wait until the process accepts others
    accepts_ipv6: bool = False  # it accepts IPv6 on all addresses


class _Socket(NamedTuple):
    port: int
    inode: int
    listener: Listener


def find_listeners(port: int, udp: bool) -> list[Listener]:
    """The sockets that listen on this TCP or UDP port. Raises OSError."""
    return [found.listener for found in _sockets(udp) if found.port == port]


def taken_ports(udp: bool) -> dict[int, int]:
    """The ports on which local processes accept packets from any source, each with the inode of a socket.
    Blocking. Raises OSError."""
    return {found.port: found.inode for found in _sockets(udp)}


def reachable_ports() -> set[tuple[str, int]]:
    """The ports on which processes listen at other addresses than loopback, each with "tcp" or "udp".
    Blocking. Raises OSError."""
    return {
        (protocol, found.port)
        for protocol in ("tcp", "udp")
        for found in _sockets(protocol == "udp")
        if not found.listener.address.is_loopback
    }


def _sockets(udp: bool) -> Iterator[_Socket]:
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            yield from _from_netlink(family, udp)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT):
                raise
            yield from _from_proc(family, udp)


def _from_netlink(family: int, udp: bool) -> Iterator[_Socket]:
    protocol, state = (socket.IPPROTO_UDP, _CLOSE) if udp else (socket.IPPROTO_TCP, _LISTEN)
    with NetlinkSocket(_SOCK_DIAG) as kernel:
        responses = kernel.request(_BY_FAMILY, DUMP, _REQUEST.pack(family, protocol, 0, 1 << state))
    for _, body in responses:
        _, port, local_address, waiting, backlog = _SOCKET.unpack_from(body)
        only_ipv6 = any(dict(attributes(body[_SOCKET.size :])).get(_ONLY_IPV6, b""))
        packed = local_address[:4] if family == socket.AF_INET else local_address
        listener = _listener(packed, only_ipv6, is_full=not udp and waiting > backlog)
        yield _Socket(socket.ntohs(port), _INODE.unpack_from(body)[0], listener)


def _from_proc(family: int, udp: bool) -> Iterator[_Socket]:
    """The fallback.

    The files have neither the backlog nor IPV6_V6ONLY, so a socket is never full or IPv6-only.
    """
    name, state = ("udp", _CLOSE) if udp else ("tcp", _LISTEN)
    file = Path("/proc/thread-self/net", name if family == socket.AF_INET else f"{name}6")
    if family == socket.AF_INET6 and not path_exists(file):  # a kernel without IPv6
        return
    for columns in map(str.split, file.read_text().splitlines()[1:]):
        if int(columns[3], 16) == state:  # column 1 is the local address, 3 the state, and 9 the inode
            address, _, port = columns[1].partition(":")
            words = struct.iter_unpack("!I", bytes.fromhex(address))  # printed in the CPU's byte order
            packed = b"".join(struct.pack("=I", word) for (word,) in words)
            yield _Socket(int(port, 16), int(columns[9]), _listener(packed, only_ipv6=False, is_full=False))


def _listener(packed: bytes, only_ipv6: bool, is_full: bool) -> Listener:
    """Describe a socket that is bound to this address. An IPv6 socket that accepts IPv4 is listed with its
    IPv4 address: 0.0.0.0 for a dual-stack socket on ``::``, and a.b.c.d for ``::ffff:a.b.c.d``.
    """
    address = ip_address(packed)
    if isinstance(address, IPv4Address):
        return Listener(address, is_full)
    if address.is_unspecified:
        return Listener(address if only_ipv6 else IPv4Address(0), is_full, accepts_ipv6=True)
    return Listener(address.ipv4_mapped or address, is_full)
