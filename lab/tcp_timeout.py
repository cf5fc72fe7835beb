"""Lifts the kernel's timeout of a daemon's connections, which a test cannot outrun on a slow machine."""

import ctypes
import os
import re
import socket

from lab.host import Host
from tulle.host.system.system_calls import pidfd_open

_PIDFD_GETFD = 438  # the same on all architectures; Python has no wrapper
_HOUR_MS = 3_600_000
_libc = ctypes.CDLL(None, use_errno=True)


def lift_tcp_timeout(host: Host, peer: Host) -> bool:
    """For the daemon's current connections to this peer. Returns whether it has any."""
    listed = host.run("ss", "-Htnp", "state", "established", "dst", str(peer.address)).stdout
    found = re.findall(r"pid=(\d+),fd=(\d+)", listed)
    for pid, descriptor in found:
        with _shared_socket(int(pid), int(descriptor)) as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _HOUR_MS)
    return bool(found)


def _shared_socket(pid: int, descriptor: int) -> socket.socket:
    process = pidfd_open(pid)
    try:
        if (copy := _libc.syscall(_PIDFD_GETFD, process, descriptor, 0)) < 0:
            raise OSError(ctypes.get_errno(), f"cannot share descriptor {descriptor} of process {pid}")
    finally:
        os.close(process)
    return socket.socket(fileno=copy)
