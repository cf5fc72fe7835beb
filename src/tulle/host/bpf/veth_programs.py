"""Attaches tulle's programs to a host-side veth, by default as tc filters.

Filters need the qdisc ``clsact``, and a device cannot have both that and the qdisc ``ingress``. If another
tool needs ``ingress``, ``move_to_tcx`` attaches the programs with TCX (Linux 6.6) instead, which needs no
qdisc. From then on, ``attach`` also uses TCX for that veth.

``veth`` is an interface index. All functions block, and raise OSError.
"""

from contextlib import suppress

from tulle.host.bpf import filters, hook_order
from tulle.host.bpf.filters import Direction
from tulle.host.netlink import qdiscs

NAMES = {Direction.INGRESS: "from_container", Direction.EGRESS: "to_container"}


def in_tcx(veth: int, direction: Direction) -> list[int]:
    """The ids of tulle's programs among the TCX programs of a veth."""
    return hook_order.tcx_programs_named(veth, direction, NAMES[direction])


def attached(veth: int, direction: Direction) -> int | None:
    """The id of tulle's program; None if there is none."""
    return next(iter(in_tcx(veth, direction)), None) or filters.attached(veth, direction)


def attach(veth: int, direction: Direction, program: int) -> None:
    """Attach the program with this descriptor. The old program runs until the new one is attached."""
    tcx_ids = in_tcx(veth, direction)
    if not tcx_ids:
        filters.attach(veth, direction, program)
        return
    new_id = hook_order.id_of(program)
    if new_id not in tcx_ids:
        hook_order.attach_last(veth, direction, program)
    for outdated in set(tcx_ids) - {new_id}:
        hook_order.detach(veth, direction, outdated)


def move_to_tcx(veth: int, programs: dict[Direction, int]) -> None:
    """Attach the programs with these descriptors with TCX, and remove ``clsact`` with its filters."""
    if all(in_tcx(veth, direction) for direction in programs):
        return  # already moved: leave the qdisc alone, which may belong to another tool by now
    for direction, program in programs.items():
        with suppress(FileExistsError):
            hook_order.attach_last(veth, direction, program)
    qdiscs.remove_filter_hooks(veth)
