"""Loads the eBPF programs of the data path, with the maps of the running programs.

The kernel's verifier takes 0.3 s for the programs, and DNS queries must wait while a daemon restarts. To
shorten that wait, the daemon calls ``preload_programs`` very early. The verifier then runs on another CPU
while Python imports the other modules, and ``load_programs`` takes the result.

``device`` is the index of the VXLAN device.
"""

import logging
import socket
from concurrent.futures import Future
from contextlib import ExitStack
from typing import NamedTuple

from tulle.host.bpf import veth_programs
from tulle.host.bpf.filters import Direction, attached
from tulle.host.bpf.libbpf import BpfUnavailable
from tulle.host.bpf.loader import BpfObject, maps_of_programs
from tulle.host.concurrency.threads import run_in_new_thread
from tulle.host.fast_path.controller import unusable_programs
from tulle.host.maps.container_maps import KEPT_BY_VETHS
from tulle.host.netlink.own_interfaces import is_container_veth

log = logging.getLogger(__name__)


class _Running(NamedTuple):
    """The ids of the attached programs. A program never changes its maps, so equal ids mean equal maps."""

    on_device: tuple[int, ...]
    on_veths: frozenset[int]


class _Loaded(NamedTuple):
    """Newly loaded programs, and the running programs whose maps they have taken over."""

    programs: BpfObject
    predecessors: _Running


_preloading: list[Future[_Loaded | None]] = []  # from ``preload_programs``; the result None: it has failed


def preload_programs(device: int) -> None:
    """Begin the next ``load_programs`` in a thread. That attaches nothing, and changes no existing map."""
    result = Future[_Loaded | None]()

    def work() -> None:
        loaded = None
        try:
            loaded = _load(device)
        except (BpfUnavailable, OSError) as error:  # ``load_programs`` tries again, and raises it
            log.debug("the eBPF programs cannot be preloaded: %s", error)
        finally:
            result.set_result(loaded)

    run_in_new_thread(work)
    _preloading.append(result)


def load_programs(device: int) -> BpfObject:
    """The programs for a VXLAN device, not attached yet. The caller closes the object. Blocking.

    Raises BpfUnavailable and OSError.
    """
    if _preloading and (early := _preloading.pop().result()) is not None:
        # Use the preloaded programs only if the same programs still run, and if all maps are shared with
        # them. A map that was copied instead may have missed later changes of its original.
        if early.predecessors == _running(device) and not early.programs.copied_maps:
            return early.programs
        early.programs.close()
    return _load(device).programs


def _load(device: int) -> _Loaded:
    running = _running(device)
    with (
        maps_of_programs(running.on_device) as on_device,
        maps_of_programs(running.on_veths) as on_veths,
        ExitStack() as undo,
    ):
        programs = undo.enter_context(BpfObject())
        programs.leave_out(unusable_programs())
        # Take some maps from the programs on veths, which have them even if the device was removed.
        programs.load(on_device | {name: on_veths[name] for name in KEPT_BY_VETHS & on_veths.keys()})
        undo.pop_all()
    return _Loaded(programs, running)


def _running(device: int) -> _Running:
    """The programs on the VXLAN device and on all host-side veths, even veths whose bridge was removed."""
    veths = [index for index, name in socket.if_nameindex() if is_container_veth(name)]
    # Veths with the same ingress program also have the same egress program, so read only one of each.
    veth_by_ingress_program = {veth_programs.attached(veth, Direction.INGRESS): veth for veth in veths}
    on_veths = {
        *veth_by_ingress_program,
        *(veth_programs.attached(veth, Direction.EGRESS) for veth in veth_by_ingress_program.values()),
    }
    on_device = (attached(device, direction) for direction in Direction)
    return _Running(tuple(filter(None, on_device)), frozenset(filter(None, on_veths)))
