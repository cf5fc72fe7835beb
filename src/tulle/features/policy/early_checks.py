"""Keeps policy and isolation in force when another tool attaches programs to a container's host-side veth.

TCX programs (the eBPF hook of Linux 6.6), and tc filters with a lower priority number, run before tulle's tc
filter. If such a program accepts a packet, tulle's filter is skipped (``sch_handle_ingress`` in Linux 6.12's
net/core/dev.c). So on the veths that have such a program, tulle attaches its checks in front of it, with TCX
(``host/bpf/early_checks.h``). The other tool still sees every packet that the checks accept.

tulle's *main program* forwards the frames, and stays where it is. So a frame then passes the checks, the
other tool's program, and the main program. A *hook* is one direction of one veth.
"""

import asyncio
import errno
import os
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from typing import NamedTuple

from tulle.errors import UserError
from tulle.host.bpf import hook_order, veth_programs
from tulle.host.bpf.filters import PRIORITY, Direction
from tulle.host.netlink.netlink_socket import NetlinkSocket
from tulle.host.reconcile.reconciler import Difference
from tulle.host.userspace.path import DataPath
from tulle.host.vxlan.device import EARLY_CHECKS, KernelPath
from tulle.networks.endpoints import Endpoint, Endpoints

_PAUSE_PER_CONTAINER = 0.005
"""Seconds between two scans, for each container. Each container start requests a scan of all veths."""


class _Hook(NamedTuple):
    ifindex: int
    direction: Direction


class _Change(NamedTuple):
    """What to do at one hook. ``attach``: put this daemon's checks in front. ``detach``: the ids of tulle's
    check programs that are outdated, not first, or no longer needed.
    """

    attach: bool
    detach: Sequence[int]


class EarlyChecks:
    """Scans the veths for other tools' programs, and attaches or detaches the checks. A ``reconciler.Part``.

    ``path`` returns the current data path; only a ``KernelPath`` has eBPF programs. ``preceded`` is called
    when another tool's program gets in front on an endpoint's veth.
    """

    def __init__(
        self, endpoints: Endpoints, path: Callable[[], DataPath], preceded: Callable[[Endpoint], None]
    ) -> None:
        self._endpoints, self._path, self._preceded = endpoints, path, preceded
        self._changes: dict[_Hook, _Change] = {}  # the result of the last scan, until it is applied
        self._behind_filter: set[_Hook] = set()
        """The hooks at which another tool's tc filter runs before tulle's."""
        self._filters_changed = True
        """tc filters are read only after a netlink notification. TCX has none, so each scan reads it."""
        self._next_scan = 0.0
        self._has_tcx = True  # until the kernel refuses to attach the checks

    async def differences(self, complete: bool) -> list[Difference]:
        """The hooks that the reconciler must repair. ``complete``: also read the tc filters again."""
        path = self._path()
        veths = {endpoint.index: endpoint.veth for endpoint in self._endpoints if endpoint.index}
        if not isinstance(path, KernelPath) or not veths:
            return []
        self._filters_changed |= complete
        if time.monotonic() >= self._next_scan:
            self._next_scan = time.monotonic() + len(veths) * _PAUSE_PER_CONTAINER
            current = {direction: hook_order.id_of(fd) for direction, fd in path.early_checks.items()}
            changes = await asyncio.to_thread(self._scan, list(veths), current)
            newly_found = changes.keys() - self._changes.keys()
            for hook in newly_found:
                if changes[hook].attach and (endpoint := self._endpoints.with_index(hook.ifindex)):
                    self._preceded(endpoint)
            self._changes = changes

        def must_report(hook: _Hook) -> bool:
            # A kernel without TCX cannot attach the checks, so the difference stays in ``status``. Most
            # filters are harmless, so only the veths of containers with allow rules are reported there.
            return self._has_tcx or bool(path.container_maps.guard.rules_at(hook.ifindex))

        return [
            Difference(
                "program",
                f"the {hook.direction.name.lower()} checks on {veths[hook.ifindex]}",
                "could be skipped by another tool's program" if change.attach else "were outdated",
                partial(self._restore, hook, change),
            )
            for hook, change in self._changes.items()
            if hook.ifindex in veths and must_report(hook)
        ]

    def _scan(self, ifindexes: Sequence[int], current: Mapping[Direction, int]) -> dict[_Hook, _Change]:
        """The changes that these veths need. ``current``: the ids of this daemon's check programs."""
        hooks = [_Hook(ifindex, direction) for ifindex in ifindexes for direction in Direction]
        if self._filters_changed:
            with NetlinkSocket(socket.NETLINK_ROUTE) as rtnl:
                self._behind_filter = {hook for hook in hooks if hook_order.has_earlier_filter(rtnl, *hook)}
            self._filters_changed = False
        changes, name_of = {}, cache(hook_order.name_of)
        for hook in hooks:
            attached = hook_order.tcx_programs(*hook)  # their ids, in the order in which they run
            own_checks = [program for program in attached if name_of(program) == EARLY_CHECKS[hook.direction]]
            # The names of the remaining programs: other tools', and possibly tulle's main program.
            remaining = [name_of(program) for program in attached if program not in own_checks]
            # The checks are needed if another tool's program runs before tulle's main program.
            main_program = veth_programs.NAMES[hook.direction]
            if main_program in remaining:  # it is attached with TCX here
                is_needed = remaining[0] != main_program
            else:  # it is a tc filter, which runs after all TCX programs
                is_needed = bool(remaining) or hook in self._behind_filter
            is_first = attached[:1] == [current[hook.direction]]
            attach = is_needed and not is_first
            keeps_first = is_needed and is_first
            detach = own_checks[1:] if keeps_first else own_checks
            if attach or detach:
                changes[hook] = _Change(attach, detach)
        return changes

    async def _restore(self, hook: _Hook, change: _Change) -> None:
        path = self._path()
        if not isinstance(path, KernelPath):
            return
        try:
            await asyncio.to_thread(_apply, hook, change, os.dup(path.early_checks[hook.direction]))
        except OSError as error:
            if error.errno == errno.EINVAL:  # the kernel has no TCX
                self._has_tcx = False
                raise UserError(
                    f"that needs Linux 6.6; give its tc filter a priority above {PRIORITY}"
                ) from None
            if error.errno != errno.ENODEV:  # otherwise the container has just exited
                raise
        self._changes.pop(hook, None)


def _apply(hook: _Hook, change: _Change, program: int) -> None:
    """Attach and detach the checks at one hook, and close the descriptor ``program``.

    The checks of a previous daemon stay until the new ones are attached.
    """
    try:
        current = hook_order.id_of(program)
        if current in change.detach:  # the kernel attaches a program only once
            hook_order.detach(*hook, current)
        if change.attach:
            hook_order.attach_first(*hook, program)
        for outdated in set(change.detach) - {current}:
            hook_order.detach(*hook, outdated)
    finally:
        os.close(program)
