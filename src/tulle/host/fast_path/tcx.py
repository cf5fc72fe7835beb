"""Attaches the eBPF programs of the fast path to the host's uplinks with TCX (Linux 6.6).

TCX is used instead of tc filters, because it needs no qdisc. A filter would need the qdisc ``clsact``, which
has two drawbacks on an uplink. Adding it to a running device drops packets (``qdisc_graft`` in Linux 6.12's
net/sched/sch_api.c deactivates the device). And it takes the place of the qdisc ``ingress``, which traffic
shapers create.

The programs outlive the process that attached them, and are recognized by their names. ``link`` is an
interface index. All functions block, and raise OSError.
"""

import errno
import socket

from tulle.host.bpf import hook_order
from tulle.host.bpf.filters import Direction
from tulle.host.bpf.libbpf import BpfUnavailable
from tulle.host.netlink.own_interfaces import is_container_veth

PROGRAMS = {Direction.INGRESS: "tulle_fast_in", Direction.EGRESS: "tulle_fast_out"}


def is_available() -> bool:
    """Whether this kernel has TCX, and lets this process use it. Raises nothing."""
    try:
        hook_order.require_tcx()
    except OSError, BpfUnavailable:
        return False
    return True


def attach_last(link: int, direction: Direction, program: int) -> None:
    """Make ``program`` the last TCX program on a hook, in place of any earlier fast path program.

    It must be last, so that the programs of other tools see each packet before the fast path takes it.
    """
    if hook_order.tcx_programs(link, direction)[-1:] != [hook_order.id_of(program)]:
        _detach(link, direction)
        hook_order.attach_last(link, direction, program)


def detach(link: int) -> None:
    for direction in Direction:
        _detach(link, direction)


def links_with_programs() -> set[int]:
    links = [index for index, name in socket.if_nameindex() if not is_container_veth(name)]
    return {link for link in links for direction in Direction if _our_programs(link, direction)}


def detach_everywhere() -> None:
    if is_available():
        for link in links_with_programs():
            detach(link)


def _detach(link: int, direction: Direction) -> None:
    for program_id in _our_programs(link, direction):
        try:
            hook_order.detach(link, direction, program_id)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENODEV):  # the program or the link is gone already
                raise


def _our_programs(link: int, direction: Direction) -> list[int]:
    return hook_order.tcx_programs_named(link, direction, PROGRAMS[direction])
