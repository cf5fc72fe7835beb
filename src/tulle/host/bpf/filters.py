"""Attaches eBPF programs to network devices, as tc filters.

A filter stays in the kernel after the process that attached it exits. It is identified by its priority and
handle, and can be replaced atomically. All of tulle's filters have the same ``PRIORITY``, so different
handles allow several programs on one hook.
"""

import ctypes
import errno
from contextlib import suppress
from enum import IntEnum

from tulle.host.bpf.libbpf import TcHook, TcOptions, libbpf

PRIORITY = 0x7475
HANDLE = 1
_REPLACE = 1


class Direction(IntEnum):
    """Seen from the device: ingress is what it receives."""

    INGRESS = 1
    EGRESS = 2


def _hook(ifindex: int, point: int) -> TcHook:
    return TcHook(sz=ctypes.sizeof(TcHook), ifindex=ifindex, attach_point=point)


def _options(handle: int, program: int = 0, flags: int = 0) -> TcOptions:
    size = ctypes.sizeof(TcOptions)
    return TcOptions(sz=size, prog_fd=program, flags=flags, handle=handle, priority=PRIORITY)


def _ensure_hooks(ifindex: int) -> None:
    """Create both hooks on a device (a clsact qdisc), if they do not exist."""
    both = _hook(ifindex, Direction.INGRESS | Direction.EGRESS)
    with suppress(FileExistsError):
        libbpf().call("bpf_tc_hook_create", ctypes.byref(both))


def attach(ifindex: int, direction: Direction, program: int, handle: int = HANDLE) -> None:
    """Attach the program with this descriptor to a hook, which is created if the device has none.

    If tulle already has a program with this handle there, it is replaced atomically. A program with a new
    handle runs before tulle's existing programs.
    """
    hook, options = _hook(ifindex, direction), _options(handle, program, _REPLACE)
    try:
        libbpf().call("bpf_tc_attach", ctypes.byref(hook), ctypes.byref(options))
    except OSError as error:
        if error.errno != errno.EINVAL:  # EINVAL: the device has no clsact qdisc yet
            raise
        _ensure_hooks(ifindex)
        libbpf().call("bpf_tc_attach", ctypes.byref(hook), ctypes.byref(options))


def detach(ifindex: int, direction: Direction, handle: int) -> None:
    """Remove tulle's program with this handle. The hook stays, because other programs may use it."""
    libbpf().call("bpf_tc_detach", ctypes.byref(_hook(ifindex, direction)), ctypes.byref(_options(handle)))


def attached(ifindex: int, direction: Direction, handle: int = HANDLE) -> int | None:
    """The kernel's id of tulle's program on a hook; None if there is none."""
    options = _options(handle)
    try:
        libbpf().call("bpf_tc_query", ctypes.byref(_hook(ifindex, direction)), ctypes.byref(options))
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.EINVAL):
            return None
        raise
    return int(options.prog_id)
