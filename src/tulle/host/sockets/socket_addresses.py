"""Creates dual-stack sockets for IPv4 and IPv6, and converts between their addresses and tulle's.

A dual-stack socket writes an IPv4 address as ``::ffff:192.0.2.7``, and has the zone of a link-local IPv6
address as a separate interface index. tulle's ``Address`` is a pair of IP address and port, in which these
are ``192.0.2.7`` and ``fe80::7%eth0``.
"""

import socket
import struct
import sys
from contextlib import suppress
from functools import lru_cache
from typing import Any

from tulle.mesh.mesh_events import Address

_IPV4, _IPV6 = struct.Struct("=H2s4s"), struct.Struct("=H2s4x16sI")
NAME_SIZE = _IPV6.size
"""The size of a buffer that holds the ``struct sockaddr`` of either family."""

_MAPPED = "::ffff:"
_BACKLOG = 128


def bound_socket(kind: socket.SocketKind, address: str, port: int) -> socket.socket:
    """Create a socket that is bound to this address and port. A TCP socket also listens. Raises OSError.

    The address "" or ``::`` means all addresses of this host, or only the IPv4 addresses if the host has no
    IPv6. Any other address can be bound even before the host has it.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    if address in ("", "::"):
        family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET
        address = "::" if family == socket.AF_INET6 else "0.0.0.0"
    # asyncio disables Nagle's algorithm only if the protocol is explicit (its ``_set_nodelay``, Python 3.14).
    protocol = socket.IPPROTO_TCP if kind == socket.SOCK_STREAM else 0
    sock = socket.socket(family, kind | socket.SOCK_CLOEXEC, protocol)
    try:
        if kind == socket.SOCK_STREAM:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        # On ``::``, this option would let the socket reply from an IPv6 address that the host has lost.
        if address != "::":
            allow_missing_address(sock)
        sock.bind(for_socket((address, port), family))
        if kind == socket.SOCK_STREAM:
            sock.listen(_BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock


def allow_missing_address(unbound: socket.socket) -> None:
    """Let an IPv4 or IPv6 socket bind to an address that this host does not have yet."""
    unbound.setsockopt(socket.IPPROTO_IP, socket.IP_FREEBIND, 1)


def is_own_address(address: str) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind(for_socket((address, 0), family))
    except OSError:
        return False
    return True


def from_socket(name: tuple[Any, ...]) -> Address:
    """Convert a tuple from a socket's method, such as ``getpeername``, to an ``Address``."""
    ip, port, *rest = name  # for IPv6, ``rest`` has the flow label and the zone's interface index
    if ip.startswith(_MAPPED) and "." in ip:
        return ip.removeprefix(_MAPPED), port
    return _with_zone(ip, rest[1] if rest else 0), port


def for_socket(address: Address, family: int) -> tuple[Any, ...]:
    """Convert an ``Address`` to the tuple that ``bind`` or ``connect`` needs on a socket of this family."""
    ip, port = address
    if family == socket.AF_INET:
        return address
    bare, _, zone = ip.partition("%")
    return (bare if ":" in bare else _MAPPED + bare), port, 0, _index(zone) if zone else 0


def pack(address: Address, family: int) -> bytes:
    """The ``struct sockaddr`` for a socket of this family. Raises OSError for IPv6 on an IPv4 socket."""
    return _pack(address, family) if "%" in address[0] else _pack_cached(address, family)


def unpack(name: bytes) -> Address:
    """The address in a ``struct sockaddr``."""
    family = int.from_bytes(name[:2], sys.byteorder)
    if family == socket.AF_INET:
        _, port, packed = _IPV4.unpack_from(name)
        return socket.inet_ntoa(packed), int.from_bytes(port, "big")
    _, port, packed, index = _IPV6.unpack_from(name)
    return from_socket((socket.inet_ntop(socket.AF_INET6, packed), int.from_bytes(port, "big"), 0, index))


def _pack(address: Address, family: int) -> bytes:
    ip, port, *rest = for_socket(address, family)
    packed = socket.inet_pton(family, ip)
    if family == socket.AF_INET:
        return _IPV4.pack(family, port.to_bytes(2, "big"), packed).ljust(NAME_SIZE, b"\0")
    return _IPV6.pack(family, port.to_bytes(2, "big"), packed, rest[1])  # the zone's interface index


_pack_cached = lru_cache(maxsize=1024)(_pack)
"""Only for addresses without a zone: the zone's interface may be recreated with another index."""


def _index(zone: str) -> int:
    """The interface index of a zone, which is an interface's name or index; 0 if no interface
    has that name.
    """
    with suppress(OSError):
        return int(zone) if zone.isdecimal() else socket.if_nametoindex(zone)
    return 0


def _with_zone(ip: str, index: int) -> str:
    if index:
        with suppress(OSError):  # the interface is gone
            return f"{ip}%{socket.if_indextoname(index)}"
    return ip
