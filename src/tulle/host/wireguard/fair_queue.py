"""Keeps the qdisc ``fq``, which is usual with BBR, from dropping the WireGuard packets that this host relays.

A kernel relay sends a copy of each packet, with the nftables statement ``dup``. While any process wants
receive timestamps, as chrony does, that copy keeps the packet's time of arrival (``nf_dup_ipv4`` in Linux 6.1
and 6.12). ``fq`` mistakes it for a departure time decades ahead, and drops the packet
(``fq_packet_beyond_horizon`` in net/sched/sch_fq.c).

So on a relay, each interface with ``fq`` gets an eBPF program that clears such times. The program stays when
the daemon stops. All functions block, and raise OSError.
"""

import errno
import socket
import struct
from importlib.resources import files

from tulle.host.bpf import filters, hook_order
from tulle.host.bpf.filters import Direction
from tulle.host.bpf.libbpf import BpfUnavailable
from tulle.host.bpf.loader import BpfObject
from tulle.host.netlink import interfaces
from tulle.host.netlink.netlink_socket import DUMP, NetlinkSocket
from tulle.host.netlink.notifications import ROUTING, attributes
from tulle.host.netlink.own_interfaces import is_container_veth

_PROGRAM = "tulle_relay_out"
_HANDLE = 0x6671  # identifies our tc filter
_NO_EBPF = errno.EPERM, errno.EACCES, errno.ENOSYS, errno.EOPNOTSUPP
_GET_QDISC, _KIND = 38, 1
_QDISC = struct.Struct("=4xi12x")  # the ifindex in ``struct tcmsg``
_FQ, _INGRESS = b"fq\0", b"ingress\0"


def unprepared_links() -> list[int]:
    """The indexes of the interfaces that have ``fq``, but not the program."""
    return [link for link in _links_with(_FQ) if not _in_tcx(link) and not _has_filter(link)]


def prepare(link: int) -> None:
    """Attach the program with TCX, which needs no qdisc. Before Linux 6.6, use a tc filter."""
    with BpfObject((files("tulle.host.bpf") / "relay.bpf.o").read_bytes()) as programs:
        programs.load({})
        try:
            hook_order.attach_first(link, Direction.EGRESS, programs.program(_PROGRAM))
        except OSError as error:
            if error.errno != errno.EINVAL:  # EINVAL: the kernel has no TCX
                raise
            # The qdisc ``ingress`` has no egress hook, so the filter would get the wrong direction.
            if link in _links_with(_INGRESS):
                remedy = "replace the qdisc ingress by clsact, or fq by fq_codel"
                raise OSError(errno.EEXIST, remedy) from error
            filters.attach(link, Direction.EGRESS, programs.program(_PROGRAM), _HANDLE)


def remove_programs() -> None:
    """Detach the program from all interfaces."""
    try:
        for link in (index for index, name in socket.if_nameindex() if not is_container_veth(name)):
            for program_id in _in_tcx(link):
                hook_order.detach(link, Direction.EGRESS, program_id)
            if _has_filter(link):
                filters.detach(link, Direction.EGRESS, _HANDLE)
    except BpfUnavailable:
        return  # a host without eBPF has never been a relay
    except OSError as error:
        if error.errno not in _NO_EBPF:
            raise


def _links_with(kind: bytes) -> set[int]:
    with NetlinkSocket(ROUTING) as kernel:
        qdiscs = [body for _, body in kernel.request(_GET_QDISC, DUMP, _QDISC.pack(0))]
    return {
        _QDISC.unpack_from(body)[0] for body in qdiscs if (_KIND, kind) in attributes(body[_QDISC.size :])
    }


def _in_tcx(link: int) -> list[int]:
    return hook_order.tcx_programs_named(link, Direction.EGRESS, _PROGRAM)


def _has_filter(link: int) -> bool:
    try:
        return filters.attached(link, Direction.EGRESS, _HANDLE) is not None
    except OSError:
        if interfaces.name_of(link) is None:
            return False
        raise
