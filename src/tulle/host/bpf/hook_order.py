"""Lists the programs and filters on a device's tc hooks, and attaches programs with TCX, before tulle's
filter.

TCX is the kernel's newer way to attach eBPF programs to these hooks (Linux 6.6). TCX programs run first, in
the order of their list (``sch_handle_ingress`` and ``tcx_run`` in net/core/dev.c). Then come the tc filters,
by priority. Like a filter, a TCX program stays in the kernel after the process that attached it exits.

``program`` is a file descriptor, and ``program_id`` the kernel's id of a program. All functions block, and
raise OSError.
"""

import ctypes
import errno
import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager

from tulle.host.bpf.filters import PRIORITY, Direction
from tulle.host.bpf.libbpf import ProgramInfo, libbpf
from tulle.host.netlink.netlink_socket import DUMP, NetlinkSocket

_TCX = {Direction.INGRESS: 46, Direction.EGRESS: 47}
"""``BPF_TCX_INGRESS`` and ``BPF_TCX_EGRESS``."""
_BEFORE = 1 << 3  # BPF_F_BEFORE
_MAX_PROGRAMS = 64
_LOOPBACK = 1  # its interface index
_GET_FILTERS = 46  # RTM_GETTFILTER
_FILTER = struct.Struct("=B3xiIII")
"""``struct tcmsg``: family, ifindex, handle, parent, and the priority in the upper half of the last field."""
_PARENTS = {Direction.INGRESS: 0xFFFFFFF2, Direction.EGRESS: 0xFFFFFFF3}
"""The two hooks of the qdisc ``clsact``."""


def has_earlier_filter(rtnl: NetlinkSocket, ifindex: int, direction: Direction) -> bool:
    """Whether a tc filter runs before tulle's."""
    return any(priority < PRIORITY for priority, _ in tc_filters(rtnl, ifindex, direction))


def tc_filters(rtnl: NetlinkSocket, ifindex: int, direction: Direction) -> list[tuple[int, int]]:
    """The priority and handle of each filter, in the order in which they run.

    The kernel lists an extra entry with the handle 0 before the filters of each priority.
    """
    filters = rtnl.request(_GET_FILTERS, DUMP, _FILTER.pack(0, ifindex, 0, _PARENTS[direction], 0))
    headers = (_FILTER.unpack_from(body) for _, body in filters)
    return [(info >> 16, handle) for _, _, handle, _, info in headers]


def tcx_programs(ifindex: int, direction: Direction) -> list[int]:
    """The ids of the TCX programs, in their order. Empty if the device is gone, or the kernel has no TCX."""
    ids, count = (ctypes.c_uint32 * _MAX_PROGRAMS)(), ctypes.c_uint32(_MAX_PROGRAMS)
    try:
        libbpf().call("bpf_prog_query", ifindex, _TCX[direction], 0, None, ids, ctypes.byref(count))
    except OSError as error:
        if error.errno in (errno.EINVAL, errno.ENODEV, errno.ENOENT):
            return []
        raise
    return list(ids[: count.value])


def tcx_programs_named(ifindex: int, direction: Direction, name: str) -> list[int]:
    return [program_id for program_id in tcx_programs(ifindex, direction) if name_of(program_id) == name]


def require_tcx() -> None:
    """Raises OSError unless this kernel has TCX, and lets this process use it."""
    count = ctypes.c_uint32(0)
    libbpf().call("bpf_prog_query", _LOOPBACK, _TCX[Direction.INGRESS], 0, None, None, ctypes.byref(count))


def attach_last(ifindex: int, direction: Direction, program: int) -> None:
    """Attach the program with this descriptor behind all other TCX programs."""
    libbpf().call("bpf_prog_attach", program, ifindex, _TCX[direction], 0)


def attach_first(ifindex: int, direction: Direction, program: int) -> None:
    """Attach the program with this descriptor in front of all others. EINVAL: the kernel has no TCX."""
    libbpf().call("bpf_prog_attach", program, ifindex, _TCX[direction], _BEFORE)


def detach(ifindex: int, direction: Direction, program_id: int) -> None:
    with _opened(program_id) as program:
        libbpf().call("bpf_prog_detach2", program, ifindex, _TCX[direction])


def id_of(program: int) -> int:
    return int(_info(program).id)


def name_of(program_id: int) -> str:
    """The name of the program with this id; "" if it has just been unloaded."""
    try:
        with _opened(program_id) as program:
            return str(_info(program).name.decode(errors="replace"))
    except FileNotFoundError:
        return ""


def _info(program: int) -> ProgramInfo:
    info, size = ProgramInfo(), ctypes.c_uint32(ctypes.sizeof(ProgramInfo))
    libbpf().call("bpf_obj_get_info_by_fd", program, ctypes.byref(info), ctypes.byref(size))
    return info


@contextmanager
def _opened(program_id: int) -> Iterator[int]:
    program = libbpf().call("bpf_prog_get_fd_by_id", program_id)
    try:
        yield program
    finally:
        os.close(program)
