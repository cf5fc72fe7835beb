"""Installs the eBPF programs on host-side veths: for anti-spoofing, isolation and the bypass.

The programs continue without the daemon. If another tool adds a qdisc to a veth, the qdisc stays, and the
bypass is told to send that veth's frames through it (``VethEgress``).

A veth gets its programs in one of three ways:

- Normally, the daemon calls ``install`` before it brings a new veth up.
- A veth that appears without the programs gets them a little later: this is the *fallback*.
- If another tool removes them, or changes the veth's settings, ``describe`` gives the veth to the reconciler.

The last two follow netlink notifications, so that they need not read all veths. After lost notifications,
``install_on_all`` does read them all.

The imported ``veth_programs`` (``host.bpf``) attaches a single program, as a tc filter or with TCX, the eBPF
hook of Linux 6.6. Integer arguments called ``veth`` or ``index`` are interface indexes.
"""

import asyncio
import os
import threading
from collections.abc import Iterable, Mapping
from functools import partial

import msgspec

from tulle.host.bpf import veth_programs
from tulle.host.bpf.filters import Direction
from tulle.host.concurrency.checks import Check
from tulle.host.containers.bridge import OPEN_PORT
from tulle.host.maps.veth_egress import VethEgress
from tulle.host.netlink import interfaces
from tulle.host.netlink.keywords import PortOption
from tulle.host.netlink.link_events import (
    FilterChanged,
    LinkChanged,
    LinkEvent,
    LinkRemoved,
    LinkWatcher,
    PortChanged,
    QdiscChanged,
)
from tulle.host.netlink.links import bridge_ports
from tulle.host.netlink.own_interfaces import bridge_index, is_container_veth
from tulle.host.netlink.qdiscs import NO_QDISC
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Link
from tulle.host.reconcile.objects import DesiredLink, KernelObject, TcProgram

DEBOUNCE = 1.0
"""Seconds until the fallback installs the programs on a veth that still lacks them."""

_PORT_OPTIONS = OPEN_PORT | {PortOption.ISOLATED: 0}
"""The options that each veth should have as a port of the bridge."""


class _VethState(msgspec.Struct):
    """What is known of a host-side veth.

    The last three fields record changes by other tools. Each stays set until an event shows that the
    reconciler has repaired it.
    """

    name: str = ""
    is_installed: bool = False  # this daemon has attached its programs; otherwise it waits for the fallback
    is_misconfigured: bool = False  # down, off the bridge, or with another MTU, for example
    is_filtered: bool = False  # it lacks ``_PORT_OPTIONS``, so the bridge does not forward all frames to it
    has_lost_program: bool = False  # a tc filter, possibly tulle's, was removed after the installation


class VethPrograms:
    """Keeps the programs and settings on the host-side veths of a bridge. ``close`` leaves them in place."""

    def __init__(self, bridge: str, programs: Mapping[Direction, int], mtu: int, egress: VethEgress) -> None:
        """``programs`` has a descriptor for each direction. This object closes them."""
        self._bridge_name = bridge
        self._bridge_index = bridge_index(bridge)
        self._mtu = mtu
        self._egress = egress  # knows which veths have another tool's qdisc
        self._programs = dict(programs)
        self._lock = threading.Lock()
        """Protects the program descriptors, which several threads use."""
        self._veths: dict[int, _VethState] = {}  # by ifindex
        self._check = Check("the isolation of new containers", self._install_due, debounce=DEBOUNCE)
        self._must_read_all = False  # at the next check, because notifications were lost or a veth failed
        self._watcher: LinkWatcher | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start to watch for new veths, in the running event loop."""
        self._watcher = LinkWatcher(self._changed, self._missed)
        self._task = asyncio.create_task(self._check.run(immediately=False))
        self._missed()  # read all veths once

    def describe(self) -> list[KernelObject]:
        """For the reconciler: the veths that other tools have changed, in their desired state."""
        veths = self._veths.copy().items()
        links = [
            self._desired_link(index, veth.name)
            for index, veth in veths
            if veth.is_misconfigured or veth.is_filtered
        ]
        programs = [
            TcProgram(index, direction, program)
            for index, veth in veths
            if veth.has_lost_program
            for direction, program in self._programs.items()
            if not veth_programs.in_tcx(index, direction)  # a program in TCX needs no tc filter
        ]
        return [*links, *programs]

    def close(self) -> None:
        """Leave the veths as they are. May be called twice."""
        if self._task is not None and not self._task.done():
            self._task.cancel()
        if self._watcher is not None:
            self._watcher.close()
        with self._lock:
            while self._programs:
                os.close(self._programs.popitem()[1])

    def install_on_all(self) -> None:
        """Read all container veths, note their qdiscs and wrong settings, and install the programs where they
        are missing or are a previous daemon's. Raises KernelRefused.
        """
        # Read this before the links. Otherwise a qdisc that is added in between would look as if it was gone.
        had_qdisc = self._egress.with_qdisc()
        with Rtnl() as rtnl:
            links = bridge_ports(rtnl, self._bridge_index)
        veths = [link for link in links if is_container_veth(link.name)]
        has_qdisc = {link.index for link in veths if link.qdisc not in NO_QDISC}
        for index in has_qdisc:
            self._egress.add_qdisc(index)
        for index in had_qdisc - has_qdisc:
            self._egress.remove_qdisc(index)
        for link in veths:
            veth = self._state_of(link.index)
            if self._desired_link(link.index, link.name).changes(link, self._bridge_index):
                veth.name, veth.is_misconfigured = link.name, True
            if veth.is_installed and not _has_programs(link.index):
                veth.is_installed = False
        self.install_on_new(link.index for link in veths)

    def _state_of(self, index: int) -> _VethState:
        return self._veths.setdefault(index, _VethState())

    def _desired_link(self, index: int, name: str) -> DesiredLink:
        return DesiredLink(name, index, self._mtu, master=self._bridge_name, port=_PORT_OPTIONS)

    def install_on_new(self, veths: Iterable[int]) -> None:
        """Install the programs on these veths where they are missing. Removed veths are ignored.

        If the kernel refuses one veth, the others are still tried, and then OSError is raised.
        """
        refused: OSError | None = None
        for index in veths:
            try:
                if not self._state_of(index).is_installed:
                    self.install(index)
            except OSError as error:
                if _may_exist(index):
                    refused = error
                else:
                    self._veths.pop(index, None)
        if refused is not None:
            raise refused

    def install(self, veth: int) -> None:
        """Install the programs on this veth. Raises OSError."""
        with self._lock:
            if not self._programs:  # closed
                return
            for direction, program in self._programs.items():
                veth_programs.attach(veth, direction, program)
            self._state_of(veth).is_installed = True

    def move_to_tcx(self, veth: int) -> None:
        """Make room for another tool's qdisc ``ingress`` on this veth. Raises OSError."""
        with self._lock:
            veth_programs.move_to_tcx(veth, self._programs)

    def _changed(self, event: LinkEvent) -> None:
        match event:
            case LinkChanged(link) if is_container_veth(link.name):
                self._veth_changed(link)
            case PortChanged(link) if (veth := self._veths.get(link.index)) and veth.is_installed:
                differing_options = link.other_port_options(_PORT_OPTIONS)
                veth.name, veth.is_filtered = link.name, bool(differing_options)
            case LinkRemoved(index):
                self._veths.pop(index, None)
                self._egress.remove_qdisc(index)
            case QdiscChanged(index, is_added=False):
                self._egress.remove_qdisc(index)
            case QdiscChanged(index, is_added=True) if index in self._veths:
                self._egress.add_qdisc(index)
            case FilterChanged(index, is_added) if (veth := self._veths.get(index)) and veth.is_installed:
                if not is_added:  # any removal may have hit tulle's programs
                    veth.has_lost_program = True
                elif veth.has_lost_program:  # the new filter may be the repair, or another tool's
                    veth.has_lost_program = not _has_programs(index)

    def _veth_changed(self, link: Link) -> None:
        """Note a veth that is new on the bridge, or whether a known veth has its settings."""
        if veth := self._veths.get(link.index):
            is_right = link.is_up and (link.master, link.mtu) == (self._bridge_index, self._mtu)
            veth.name, veth.is_misconfigured = link.name, not is_right
        elif link.master == self._bridge_index:
            self._state_of(link.index)  # creates its entry, which the fallback will find
            self._check.request()

    def _missed(self) -> None:
        """Notifications were lost, so let the fallback read all veths."""
        self._must_read_all = True
        self._check.request()

    async def _install_due(self) -> None:
        """The fallback: install the programs on the new veths, or on all if notifications were lost."""
        all_veths, self._must_read_all = self._must_read_all, False
        new = [index for index, veth in self._veths.copy().items() if not veth.is_installed]
        try:
            await asyncio.to_thread(self.install_on_all if all_veths else partial(self.install_on_new, new))
        except OSError:
            self._must_read_all = True  # a veth without its programs is not isolated
            raise


def _has_programs(veth: int) -> bool:
    """Whether a veth has both programs. False if that is unknown, for example because it was just removed."""
    try:
        return all(veth_programs.attached(veth, direction) is not None for direction in Direction)
    except OSError:
        return False


def _may_exist(index: int) -> bool:
    try:
        return interfaces.name_of(index) is not None
    except OSError:
        return True
