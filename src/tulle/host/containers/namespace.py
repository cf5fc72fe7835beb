"""Runs code in network namespaces, and identifies namespaces.

Each thread is in one namespace. Work in another namespace runs in a new thread, which enters the namespace
and ends with the work. No descriptor of a namespace stays open after a call, because it would keep an exited
container's namespace alive.
"""

import errno
import os
import socket
from functools import cache
from pathlib import Path

_SO_NETNS_COOKIE = 71


def enter(descriptor: int) -> None:
    """Move the calling thread into the network namespace of this descriptor."""
    os.setns(descriptor, os.CLONE_NEWNET)


def enter_new() -> None:
    """Move the calling thread into a new network namespace, which is removed when the thread ends."""
    os.unshare(os.CLONE_NEWNET)


def identity_here() -> str:
    """A unique id of the calling thread's namespace, also across reboots.

    It contains the kernel's namespace cookie, as inode numbers are reused. Kernels before 5.14 have no cookie
    (``SO_NETNS_COOKIE``), so the inode number is used there.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as any_socket:
        try:
            cookie = any_socket.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8)
        except OSError as error:
            if error.errno != errno.ENOPROTOOPT:
                raise
            return f"{_boot()}-i{os.stat('/proc/thread-self/ns/net').st_ino}"
    return f"{_boot()}-{int.from_bytes(cookie, 'little')}"


@cache
def _boot() -> str:
    return Path("/proc/sys/kernel/random/boot_id").read_text().replace("-", "")[:8]
