"""Looks up interfaces by name and index, and tells a missing interface from a failed lookup.

The functions of the standard library raise the same error for both
(https://github.com/python/cpython/issues/100218, fixed in later releases of Python 3.13). A failed lookup,
for example without free file descriptors, must not look as if containers were gone.
"""

import errno
import fcntl
import socket
import struct
from pathlib import Path

from tulle.host.netlink import sysctl
from tulle.host.system.paths import path_exists

_GET_NAME, _GET_FLAGS, _GET_INDEX = 0x8910, 0x8913, 0x8933
_REQUEST = struct.Struct("=16si20x")  # ``struct ifreq``: the name, and the index or the flags
_MAX_NAME_LENGTH = 15
_MIN_IPV6_MTU = 1280
_NO_SUCH_INTERFACE = (errno.ENODEV, errno.ENXIO)


def index_of(name: str) -> int | None:
    """The index of an interface in this thread's network namespace; None if it does not exist.

    Raises OSError if the lookup fails.
    """
    raw = name.encode()
    if not 0 < len(raw) <= _MAX_NAME_LENGTH:
        return None
    response = _ioctl(_GET_INDEX, _REQUEST.pack(raw, 0))
    return None if response is None else int(_REQUEST.unpack(response)[1])


def name_of(index: int) -> str | None:
    """The name of the interface with this index; None if there is none. Raises OSError like ``index_of``."""
    response = _ioctl(_GET_NAME, _REQUEST.pack(b"", index))
    return None if response is None else _REQUEST.unpack(response)[0].rstrip(b"\0").decode(errors="replace")


def is_up(index: int) -> bool:
    """Whether this interface exists and is turned on. Raises OSError like ``index_of``."""
    named = _ioctl(_GET_NAME, _REQUEST.pack(b"", index))
    response = None if named is None else _ioctl(_GET_FLAGS, named)
    return response is not None and bool(_REQUEST.unpack(response)[1] & 1)  # IFF_UP


def has_ipv6(mtu: int = _MIN_IPV6_MTU) -> bool:
    """Whether an interface with this MTU can have IPv6 addresses.

    The kernel has no IPv6 with ``ipv6.disable=1``.
    """
    return mtu >= _MIN_IPV6_MTU and path_exists(Path("/proc/net/if_inet6"))


def uses_ipv6(mtu: int = _MIN_IPV6_MTU) -> bool:
    """Like ``has_ipv6``, and the user has not turned IPv6 off on this host."""
    return has_ipv6(mtu) and sysctl.read("ipv6/conf/all/disable_ipv6") == "0"


def is_there(name: str, index: int) -> bool:
    """Whether the interface ``name`` still has this index. True if the lookup fails: unknown is not gone."""
    try:
        return index_of(name) == index
    except OSError:
        return True


def _ioctl(command: int, request: bytes) -> bytes | None:
    """The kernel's response; None if the interface does not exist."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as any_socket:
        try:
            return fcntl.ioctl(any_socket, command, request)
        except OSError as error:
            if error.errno in _NO_SUCH_INTERFACE:
                return None
            raise
