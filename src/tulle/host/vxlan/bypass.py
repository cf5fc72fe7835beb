"""Installs the eBPF programs on host-side veths: anti-spoofing, isolation, bridge bypass.

Frames between containers can skip the bridge and its packet filters. The programs continue without the
daemon. A qdisc that another tool adds to a veth stays, and frames for that veth then pass through it.

The daemon calls ``install`` before it brings a new veth up. As a fallback, and so that no check has to read
all veths, netlink notifications keep track of them. After lost notifications, ``install_on_all`` reads all.
"""

import asyncio
import os
import socket
import struct
import threading
from collections.abc import Iterable, Iterator, Mapping
from functools import partial

import msgspec

from tulle.host.bpf import veth_programs
from tulle.host.bpf.filters import Direction
from tulle.host.concurrency.checks import Check
from tulle.host.containers.bridge import OPEN_PORT
from tulle.host.containers.existing_veths import removed_links
from tulle.host.maps.veth_egress import VethEgress
from tulle.host.netlink import interfaces
from tulle.host.netlink.encoding import ATTRIBUTES
from tulle.host.netlink.links import bridge_ports
from tulle.host.netlink.notifications import (
    LATER,
    LINKS,
    PROGRAMS,
    ROUTING,
    Notifications,
    attributes,
    messages,
)
from tulle.host.netlink.own_interfaces import bridge_index, is_container_veth
from tulle.host.netlink.qdiscs import NO_QDISC
from tulle.host.netlink.requests import Rtnl
from tulle.host.reconcile.objects import DesiredLink, KernelObject, TcProgram

DEBOUNCE = 1.0
"""Seconds until the fallback installs the programs on a veth that still lacks them."""

_NEWLINK = 16
_TC_CHANGES = {37: False, 44: True, 45: False}
"""Whether a link has a program after this netlink message: qdisc deleted, filter created, filter deleted."""
_LINK = struct.Struct("=BxHiII")
_TC = struct.Struct("=B3xi")
_QDISC_CHANGES = {36: True, 37: False}
"""Whether a link has a qdisc after this netlink message: created, deleted."""
_QDISC, _ROOT = struct.Struct("=4xi4xI"), 0xFFFFFFFF
"""The ifindex and the parent in ``struct tcmsg``, and the parent of a link's own qdisc."""
_NAME, _MTU, _MASTER = 3, 4, 10  # IFLA_*
_UP, _HAS_CARRIER = 0x1, 0x10000
_PORT_OPTIONS = OPEN_PORT | {"IFLA_BRPORT_ISOLATED": 0}
_OPTION_NUMBERS = {ATTRIBUTES[name][0]: value for name, value in _PORT_OPTIONS.items()}
_OPTIONS, _STATE = 12, 1
"""``IFLA_PROTINFO``, which has the options of a bridge port, and ``IFLA_BRPORT_STATE`` in it."""


class Bypass:
    """``close`` leaves the programs attached."""

    def __init__(self, bridge: str, programs: Mapping[Direction, int], mtu: int, egress: VethEgress) -> None:
        """``programs`` are descriptors, which belong to this object."""
        self._bridge_name = bridge
        self._bridge_index = bridge_index(bridge)
        self._mtu = mtu
        self._egress = egress  # knows which veths have another tool's qdisc
        self._programs = dict(programs)
        self._lock = threading.Lock()
        """Protects the program descriptors, which several threads use."""
        # The veths, by ifindex:
        self._new: set[int] = set()  # on the bridge, and waiting for the fallback
        self._installed: set[int] = set()  # they have got the programs
        # The veths that another tool has changed, until a notification shows the reconciler's repair:
        self._misconfigured: dict[
            int, DesiredLink
        ] = {}  # down, off the bridge, or with another MTU, for example
        self._not_forwarding: dict[int, DesiredLink] = {}  # the bridge does not forward all frames to them
        self._without_program: set[int] = set()
        self._check = Check("the isolation of new containers", self._install_due, debounce=DEBOUNCE)
        self._must_read_all = False  # at the next check, because notifications were lost or a veth failed
        self._notifications: Notifications | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start to watch for new veths, in the running event loop."""
        self._notifications = Notifications(ROUTING, (LINKS, PROGRAMS), self._notified, self._missed, LATER)
        self._notifications.ignore_bridge_containers()
        self._task = asyncio.create_task(self._check.run(immediately=False))
        self._missed()  # read all veths once

    def describe(self) -> list[KernelObject]:
        """For the reconciler: the veths that other tools have changed, in their desired state."""
        programs = [
            TcProgram(index, direction, program)
            for index in self._without_program.copy()
            for direction, program in self._programs.items()
            if not veth_programs.in_tcx(index, direction)  # attached with tcx, it needs no tc filter
        ]
        return [*(self._not_forwarding | self._misconfigured).values(), *programs]

    def close(self) -> None:
        """Leave the veths as they are. May be called twice."""
        if self._task is not None and not self._task.done():
            self._task.cancel()
        if self._notifications is not None:
            self._notifications.close()
        with self._lock:
            while self._programs:
                os.close(self._programs.popitem()[1])

    def install_on_all(self) -> None:
        """Install the programs on all container veths, replacing older ones. Raises KernelRefused."""
        had_qdisc = self._egress.with_qdisc()  # first, because a notification may add one meanwhile
        with Rtnl() as rtnl:
            links = bridge_ports(rtnl, self._bridge_index)
        veths = [link for link in links if is_container_veth(link.name)]
        has_qdisc = {link.index for link in veths if link.qdisc not in NO_QDISC}
        for index in has_qdisc:
            self._egress.add_qdisc(index)
        for index in had_qdisc - has_qdisc:
            self._egress.remove_qdisc(index)
        for link in veths:
            wanted = self._desired_link(link.index, link.name)
            if wanted.changes(link, self._bridge_index):
                self._misconfigured[wanted.index] = wanted
            if wanted.index in self._installed and not _has_programs(wanted.index):
                self._installed.discard(wanted.index)
        self.install_on_new(link.index for link in veths)

    def _desired_link(self, index: int, name: str) -> DesiredLink:
        return DesiredLink(name, index, self._mtu, master=self._bridge_name, port=_PORT_OPTIONS)

    def install_on_new(self, veths: Iterable[int]) -> None:
        """Install the programs on these veths where they are missing. Removed veths are ignored.

        Raises OSError after trying all veths if the kernel refuses one.
        """
        refused: OSError | None = None
        for index in set(veths) - self._installed:
            try:
                self.install(index)
            except OSError as error:
                if _may_exist(index):
                    refused = error
        if refused is not None:
            raise refused

    def install(self, veth: int) -> None:
        """Install the programs on this veth. Raises OSError."""
        with self._lock:
            if not self._programs:  # closed
                return
            for direction, program in self._programs.items():
                veth_programs.attach(veth, direction, program)
            self._installed.add(veth)

    def move_to_tcx(self, veth: int) -> None:
        """Make room for another tool's qdisc ``ingress`` on this veth. Raises OSError."""
        with self._lock:
            veth_programs.move_to_tcx(veth, self._programs)

    def _notified(self, data: bytes) -> None:
        gone = [index for index, _ in removed_links(data)]
        self._installed.difference_update(gone)
        self._new.difference_update(gone)
        for index in gone:
            self._misconfigured.pop(index, None)
            self._not_forwarding.pop(index, None)
            self._egress.remove_qdisc(index)
        for index, has_qdisc in qdisc_changes(data):
            if not has_qdisc:
                self._egress.remove_qdisc(index)
            elif index in self._installed or index in self._new:
                self._egress.add_qdisc(index)
        for index, name, forwards in port_options(data):
            if forwards:
                self._not_forwarding.pop(index, None)
            elif index in self._installed:
                self._not_forwarding[index] = self._desired_link(index, name)
        for index, has_program in program_changes(data):
            if not has_program and index in self._installed:
                self._without_program.add(index)
            elif index in self._without_program and _has_programs(index):  # the filter may be another tool's
                self._without_program.discard(index)
        self._without_program.difference_update(gone)
        self._links_changed(container_veths(data))

    def _links_changed(self, veths: Iterable["VethState"]) -> None:
        """Note the veths that are new on the bridge, and whether the known ones have their settings."""
        for veth in veths:
            if veth.index not in self._installed and veth.index not in self._new:
                if veth.master == self._bridge_index:
                    self._new.add(veth.index)
            elif (veth.up, veth.master, veth.mtu) == (True, self._bridge_index, self._mtu):
                self._misconfigured.pop(veth.index, None)
            else:
                self._misconfigured[veth.index] = self._desired_link(veth.index, veth.name)
        if self._new:
            self._check.request()

    def _missed(self) -> None:
        self._must_read_all = True
        self._check.request()

    async def _install_due(self) -> None:
        all_veths, self._must_read_all = self._must_read_all, False
        new, self._new = self._new, set()
        try:
            await asyncio.to_thread(self.install_on_all if all_veths else partial(self.install_on_new, new))
        except OSError:
            self._must_read_all = True  # a veth without its programs is not isolated
            raise


class VethState(msgspec.Struct, frozen=True):
    """The state of a container veth; ``master`` is 0 if it is not on a bridge."""

    index: int
    name: str
    up: bool
    master: int
    mtu: int


def container_veths(data: bytes) -> Iterator[VethState]:
    """The container veths in the messages of a netlink datagram."""
    for kind, body in messages(data):
        if kind != _NEWLINK or len(body) < _LINK.size:
            continue
        family, _type, index, flags, _change = _LINK.unpack_from(body)
        link = attributes(body[_LINK.size :]) if family == socket.AF_UNSPEC else iter(())
        name = next((_text(value) for key, value in link if key == _NAME), "")  # the first attribute
        if is_container_veth(name):
            found = dict(link)
            numbers = [int.from_bytes(found.get(key, b""), "little") for key in (_MASTER, _MTU)]
            yield VethState(index, name, bool(flags & _UP), *numbers)


def port_options(data: bytes) -> Iterator[tuple[int, str, bool]]:
    """The container veths in a bridge's messages about its ports: index, name, and whether the port has the
    options with which the bridge forwards all frames."""
    for kind, body in messages(data):
        if kind != _NEWLINK or len(body) < _LINK.size:
            continue
        family, _type, index, flags, _change = _LINK.unpack_from(body)
        link = dict(attributes(body[_LINK.size :])) if family == socket.AF_BRIDGE else {}
        if _OPTIONS not in link or not is_container_veth(_text(link.get(_NAME, b""))):
            continue
        options = {key: value[0] for key, value in attributes(link[_OPTIONS]) if key in _OPTION_NUMBERS}
        if not flags & _HAS_CARRIER:  # the bridge itself disables such a port
            options.pop(_STATE, None)
        is_open = all(value == _OPTION_NUMBERS[key] for key, value in options.items())
        yield index, _text(link[_NAME]), is_open


def program_changes(data: bytes) -> Iterator[tuple[int, bool]]:
    """The indexes of links that got a tc program (True) or lost one (False), in a netlink datagram."""
    for kind, body in messages(data):
        if kind in _TC_CHANGES and len(body) >= _TC.size:
            yield _TC.unpack_from(body)[1], _TC_CHANGES[kind]


def qdisc_changes(data: bytes) -> Iterator[tuple[int, bool]]:
    """The indexes of links that got a root qdisc (True) or lost it (False), in a netlink datagram."""
    for kind, body in messages(data):
        if kind in _QDISC_CHANGES and len(body) >= _QDISC.size:
            index, parent = _QDISC.unpack_from(body)
            if parent == _ROOT:
                yield index, _QDISC_CHANGES[kind]


def _text(name: bytes) -> str:
    return name.rstrip(b"\0").decode(errors="replace")


def _has_programs(veth: int) -> bool:
    """False if that is unknown, for example because the veth was just removed."""
    try:
        return all(veth_programs.attached(veth, direction) is not None for direction in Direction)
    except OSError:
        return False


def _may_exist(index: int) -> bool:
    try:
        return interfaces.name_of(index) is not None
    except OSError:
        return True
