"""Reads which multicast groups have members on this host's bridge, so that other hosts can send only these.

The bridge learns the members from their IGMP and MLD reports (*snooping*). After each notification of the
kernel, its complete table is read again, so lost notifications do no harm.

Members on other hosts are ignored, because those hosts announce them. Link-local groups are ignored too:
every container joins some, and their frames go to every host anyway.
"""

import asyncio
import logging
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import closing

import msgspec

from tulle.datapath.multicast.record import Group, parse_group, prunable_groups
from tulle.errors import BadMessage, UserError
from tulle.host.concurrency.checks import Check
from tulle.host.containers.bridge import restart_snooping
from tulle.host.netlink import interfaces, sysctl
from tulle.host.netlink import requests as netlink
from tulle.host.netlink.keywords import BridgeOption
from tulle.host.netlink.netlink_socket import DUMP, NetlinkSocket
from tulle.host.netlink.notifications import MEMBERSHIPS, ROUTING, Notifications, attributes, messages
from tulle.host.netlink.own_interfaces import bridge_index
from tulle.host.netlink.requests import Rtnl
from tulle.host.netlink.values import Link

_log = logging.getLogger(__name__)

DEBOUNCE = 0.02
"""Seconds to wait after a notification, because several changes often follow each other."""

PACE = 0.1
"""Minimum seconds between two reads."""

INTERVAL = 15.0
"""Maximum seconds between two reads: there is no notification when the bridge stops snooping."""

QUERY_RESPONSE_TIME = 3.0
"""Seconds after the first query of the bridge until all members have answered."""

ROOM = 2048
"""The kernel stops snooping at 4096 groups, which a single container can cause. tulle restarts snooping when
the bridge has fewer groups than this.
"""

_PORT_MESSAGE = struct.Struct("=B3xI")  # ``struct br_port_msg``: family, and the bridge's index
_ENTRY = struct.Struct("=IBBH16s2s2x")  # ``struct br_mdb_entry``
_NEWMDB, _GETMDB = 84, 86
"""Message types. The kernel's responses to a dump can have either."""
_MDB, _ROUTERS = 1, 2  # attributes: the group memberships, and the ports with a multicast router
_MDB_ENTRY, _ENTRY_INFO, _ROUTER_PORT = 1, 1, 1
_STOPPED = "its bridge has stopped snooping: there were too many groups, or somebody turned it off"
_LENGTHS = {b"\x08\x00": 4, b"\x86\xdd": 16}
"""The length of a group address by its Ethernet type. Other entries are MAC addresses."""


class Joined(msgspec.Struct, frozen=True):
    """The multicast groups that this host needs."""

    groups: frozenset[Group] = frozenset()  # the groups with members on this host
    everything: str = ""  # if not empty: why this host needs all groups, whatever ``groups`` has


class GroupWatch:
    """Watches the bridge's multicast table, and calls ``on_change`` with the joined groups at the start and
    after each change.

    ``transport`` is the port of the bridge towards the other hosts.
    """

    def __init__(self, bridge: str, transport: str, on_change: Callable[[Joined], None]) -> None:
        self._bridge = bridge
        self._transport = transport
        self._on_change = on_change
        self._known: Joined | None = None
        self._check = Check(
            "the list of multicast groups", self._update, INTERVAL, debounce=DEBOUNCE, pace=PACE
        )

    async def run(self) -> None:
        with closing(Notifications(ROUTING, MEMBERSHIPS, self._notified, self._check.request)):
            await self._check.run()

    def _notified(self, data: bytes) -> None:
        if concerns_groups(data):
            self._check.request()

    async def _update(self) -> None:
        try:
            joined = await asyncio.to_thread(read_groups, self._bridge, self._transport)
        except OSError as error:
            joined = Joined(everything=f"the group members cannot be read ({error.strerror})")
        if joined is not None and joined != self._known:
            self._known = joined
            self._on_change(joined)
        if self._known is not None and self._known.everything == _STOPPED:
            await self._restart_snooping()

    async def _restart_snooping(self) -> None:
        """Restart snooping if the bridge has room for all groups now. Until then it floods all multicast."""
        try:
            if await asyncio.to_thread(_groups_known, self._bridge) >= ROOM:
                return
            await restart_snooping(self._bridge)
        except (OSError, UserError) as error:
            _log.warning("multicast snooping on the bridge %s cannot be restarted: %s", self._bridge, error)
            return
        _log.warning("multicast snooping on the bridge %s had stopped; it was restarted", self._bridge)
        await asyncio.sleep(QUERY_RESPONSE_TIME)
        self._check.request()


def read_groups(bridge: str, transport: str) -> Joined | None:
    """The current groups of the bridge; None if it does not exist. Blocking. Raises OSError."""
    with Rtnl() as rtnl:
        link = rtnl.get(netlink.get_link(bridge))
    if link is None:
        return None
    reason = _why_unknown(bridge, link)
    if reason:
        return Joined(everything=reason)
    return parse_groups(_dump(), link.index, interfaces.index_of(transport) or 0)


def parse_groups(responses: Iterator[bytes], bridge: int, transport: int) -> Joined:
    """The groups of a bridge in the kernel's messages, without the groups on its port ``transport``."""
    groups: set[Group] = set()
    routers: set[int] = set()
    for kind, content in _attributes_of(bridge, responses):
        if kind == _MDB:
            groups |= prunable_groups(group for port, group in _entries(content) if port != transport)
        elif kind == _ROUTERS:
            routers |= set(_router_ports(content))
    if routers - {transport}:
        return Joined(everything="one of its containers acts as a multicast router")
    return Joined(frozenset(groups))


def concerns_groups(data: bytes) -> bool:
    """Whether a notification needs a new reading: it is not only about members of link-local groups."""
    for _, body in messages(data):
        for kind, content in attributes(body[_PORT_MESSAGE.size :]):
            if kind != _MDB or prunable_groups(group for _, group in _entries(content)):
                return True
    return False


def _groups_known(bridge: str) -> int:
    """The number of memberships in the bridge's table. The table is kept even while snooping is off."""
    found = _attributes_of(bridge_index(bridge), _dump())
    return sum(len(list(_entries(content))) for kind, content in found if kind == _MDB)


def _attributes_of(bridge: int, responses: Iterator[bytes]) -> Iterator[tuple[int, bytes]]:
    """The type and content of all attributes of this bridge in the kernel's messages."""
    for response in responses:
        if _PORT_MESSAGE.unpack_from(response)[1] == bridge:
            yield from attributes(response[_PORT_MESSAGE.size :])


def _why_unknown(bridge: str, link: Link) -> str:
    """Why the bridge does not know all group members; "" if it does."""
    if not link.option(BridgeOption.SNOOPING):
        return _STOPPED
    if sysctl.read(f"ipv6/conf/{bridge}/disable_ipv6") == "1":
        return "IPv6 is turned off on its bridge, so it cannot query group members"
    return ""


def _dump() -> Iterator[bytes]:
    """The bodies of the kernel's messages with the multicast groups of all bridges."""
    with NetlinkSocket(ROUTING) as kernel:
        responses = kernel.request(_GETMDB, DUMP, _PORT_MESSAGE.pack(socket.AF_BRIDGE, 0))
    return (body for kind, body in responses if kind in (_NEWMDB, _GETMDB))


def _entries(content: bytes) -> Iterator[tuple[int, Group]]:
    """The port and the group of each membership. For the host itself, the port is the bridge."""
    for outer, inner in attributes(content):
        for kind, entry in attributes(inner) if outer == _MDB_ENTRY else ():
            if kind == _ENTRY_INFO and len(entry) >= _ENTRY.size:
                port, _state, _flags, _vlan, address, ethertype = _ENTRY.unpack_from(entry)
                if ethertype in _LENGTHS:
                    try:
                        yield port, parse_group(address[: _LENGTHS[ethertype]])
                    except BadMessage as error:
                        _log.debug("ignored an entry of the bridge: %s", error)


def _router_ports(content: bytes) -> Iterator[int]:
    for kind, port in attributes(content):
        if kind == _ROUTER_PORT and len(port) >= 4:
            yield int.from_bytes(port[:4], "little")
