"""Attaches eBPF programs to uplinks with TCX (Linux 6.6).

A tc filter would need the qdisc ``clsact``. Adding that to a running device drops packets, and it takes the
place of the qdisc ``ingress`` that traffic shapers create. TCX needs no qdisc. The programs stay without the
process that attached them, and are recognized by their names.
"""

import ctypes
import errno
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum

from tulle.host.bpf.libbpf import BpfUnavailable, ProgramInfo, libbpf
from tulle.host.containers.existing_ports import is_container_port

_OUR_PREFIX = b"tulle_"
_MAX_PROGRAMS = 64
_LOOPBACK = 1


class Hook(IntEnum):
    """``BPF_TCX_INGRESS`` and ``BPF_TCX_EGRESS``."""

    INGRESS = 46
    EGRESS = 47


def is_available() -> bool:
    """Whether this kernel has TCX, and lets this process use it."""
    try:
        attached(_LOOPBACK, Hook.INGRESS)
    except (OSError, BpfUnavailable):
        return False
    return True


def attached(link: int, hook: Hook) -> list[int]:
    """The ids of all programs on a hook, in the order in which they run. Raises OSError."""
    identifiers, count = (ctypes.c_uint32 * _MAX_PROGRAMS)(), ctypes.c_uint32(_MAX_PROGRAMS)
    try:
        libbpf().call("bpf_prog_query", link, hook, 0, None, identifiers, ctypes.byref(count))
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENODEV):
            return []
        raise
    return identifiers[: count.value]


def attach_last(link: int, hook: Hook, program: int) -> None:
    """Make this program tulle's only one on the hook, and the last: all others see each packet before it.

    Raises OSError.
    """
    if attached(link, hook)[-1:] != [_info(program).id]:
        detach(link, hook)
        libbpf().call("bpf_prog_attach", program, link, hook, 0)


def detach(link: int, hook: Hook) -> None:
    """Remove tulle's programs from a hook. Raises OSError."""
    for program in _our_programs(link, hook):
        with _unless_gone():
            libbpf().call("bpf_prog_detach2", program, link, hook)


def links_with_programs() -> set[int]:
    """The indexes of all links that have a program of tulle. Raises OSError."""
    links = [index for index, name in socket.if_nameindex() if not is_container_port(name)]
    return {link for link in links for hook in Hook for _ in _our_programs(link, hook)}


def detach_everywhere() -> None:
    """Remove tulle's programs from all links. Raises OSError."""
    if is_available():
        for link in links_with_programs():
            for hook in Hook:
                detach(link, hook)


def _our_programs(link: int, hook: Hook) -> Iterator[int]:
    """A descriptor of each program of tulle on a hook, open until the next one is requested."""
    for identifier in attached(link, hook):
        with _unless_gone():
            program = libbpf().call("bpf_prog_get_fd_by_id", identifier)
            try:
                if _info(program).name.startswith(_OUR_PREFIX):
                    yield program
            finally:
                os.close(program)


def _info(program: int) -> ProgramInfo:
    info = ProgramInfo()
    size = ctypes.c_uint32(ctypes.sizeof(info))
    libbpf().call("bpf_obj_get_info_by_fd", program, ctypes.byref(info), ctypes.byref(size))
    return info


@contextmanager
def _unless_gone() -> Iterator[None]:
    """A program or link may be removed at any time."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENODEV):
            raise
