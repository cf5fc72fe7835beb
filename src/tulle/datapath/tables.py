"""The forwarding tables that the daemon writes into the kernel, as immutable values.

``forwarding`` computes the ``Tables``, and ``diff`` gives the ``Change`` that updates the kernel.

All keys are short ids. Addresses are text, as in the mesh.

A hop through WireGuard is a VXLAN hop to an address inside WireGuard.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from ipaddress import IPv4Address
from typing import NewType

import msgspec

ShortId = NewType("ShortId", int)

SHORT_IDS = 4096
MAX_CHILDREN = 256
"""The kernel's limit for our children in one tree, well above the default limit of 200 connections."""


class TransportKind(IntEnum):
    """The transport that carries a frame to its next hop; the values match the kernel's tables."""

    VXLAN = 1
    SLEEVE = 2


BY_ROUTE = "0.0.0.0"
"""As a hop's ``local_ip``: the kernel's routing table chooses the source address."""

_IPV6_NEIGHBOURS = 0x2000  # the address 0.0.32.0


def stand_in(peer: ShortId) -> str:
    """The IPv4 placeholder that the kernel's tables have instead of the IPv6 address of this neighbour.

    It is made from the short id, and lies in 0.0.32.0/20, where no host has an address.
    """
    return str(IPv4Address(_IPV6_NEIGHBOURS | peer))


HopId = str | ShortId
"""Identifies a neighbour as the sender of a frame: its address by VXLAN, its short id by the sleeve."""


class Hop(msgspec.Struct, frozen=True):
    """A neighbour as the next hop of frames.

    VXLAN uses the addresses of both ends. The sleeve uses ``peer``, the neighbour's short id, because several
    neighbours may have one address (behind a NAT); see ``sleeve_hop``.
    """

    remote_ip: str
    local_ip: str
    transport: TransportKind = TransportKind.VXLAN
    peer: ShortId | None = None

    @property
    def id(self) -> HopId:
        """Identifies this neighbour as the sender of frames."""
        if self.transport is TransportKind.VXLAN:
            return self.remote_ip
        assert self.peer is not None
        return self.peer

    def may_pass(self, allowed: Callable[[str], bool]) -> bool:
        """Whether this hop sends no forbidden cleartext: it is a sleeve hop, or its address is
        ``allowed``."""
        return self.transport is not TransportKind.VXLAN or allowed(self.remote_ip)


def sleeve_hop(peer: ShortId) -> Hop:
    return Hop("", "", TransportKind.SLEEVE, peer)


@dataclass(frozen=True, slots=True)
class Tree:
    """Our position in the broadcast tree of one source.

    Frames of the source are accepted only from ``parent`` (None: from no neighbour, as in our own tree) and
    copied to ``children``. Until ``valid_from``, on the monotonic clock, they are accepted from no neighbour.
    That delay follows a change of the parent, and ``==`` ignores it.
    """

    parent: HopId | None
    children: tuple[tuple[ShortId, Hop], ...] = ()
    valid_from: float = field(default=0.0, compare=False)


@dataclass(frozen=True, slots=True)
class Tables:
    """The complete state of the data path: a hop to each peer and a tree for each source, including us.

    ``routes`` has the next hop for frames to each peer. ``direct`` has the tunnel straight to each neighbour,
    even if its route takes another hop: VXLAN heartbeats and echoes go there. It has no unencrypted tunnel to
    a neighbour that may only get encrypted frames.
    """

    self_id: ShortId | None = None
    direct: Mapping[ShortId, Hop] = field(default_factory=dict)
    routes: Mapping[ShortId, Hop] = field(default_factory=dict)
    trees: Mapping[ShortId, Tree] = field(default_factory=dict)

    def same_neighbour(self, neighbour: HopId | None, other: HopId | None) -> bool:
        """Whether two ``HopId`` values mean one neighbour, even if one is an address and the other a short
        id."""
        if neighbour == other:
            return True
        # Different values can mean one neighbour only if one is an address, and the other a short id.
        address, peer = (neighbour, other) if isinstance(neighbour, str) else (other, neighbour)
        if not isinstance(address, str) or peer is None or isinstance(peer, str):
            return False
        hop = self.direct.get(peer)
        return hop is not None and hop.remote_ip == address

    def accepts(self, source: ShortId, neighbour: HopId, now: float) -> bool:
        """Whether broadcasts of this source are accepted from this neighbour: see ``is_from_parent`` in
        ``tulle.bpf.c``."""
        tree = self.trees.get(source)
        if tree is None:  # without a tree, only from the source itself
            return self.same_neighbour(source, neighbour)
        return now >= tree.valid_from and self.same_neighbour(tree.parent, neighbour)

    def remote_ips(self) -> set[str]:
        addresses = {hop.remote_ip for hops in (self.direct, self.routes) for hop in hops.values()}
        addresses |= {hop.remote_ip for tree in self.trees.values() for _, hop in tree.children}
        return addresses | {tree.parent for tree in self.trees.values() if isinstance(tree.parent, str)}

    def translated(self, convert: Callable[[Hop], Hop | None]) -> Tables:
        """A copy of these tables with ``convert`` applied to each hop, and to each parent that is an address.

        A hop that converts to None is dropped. If a parent converts to None, its whole tree is dropped.
        """
        trees = {}
        for source, tree in self.trees.items():
            parent = tree.parent
            if isinstance(parent, str):
                parent_hop = convert(Hop(parent, BY_ROUTE))
                if parent_hop is None:
                    continue
                parent = parent_hop.remote_ip
            children = tuple(
                (peer, new) for peer, old_hop in tree.children if (new := convert(old_hop)) is not None
            )
            trees[source] = replace(tree, parent=parent, children=children)
        direct, routes = (
            {peer: new for peer, old_hop in hops.items() if (new := convert(old_hop)) is not None}
            for hops in (self.direct, self.routes)
        )
        return Tables(self.self_id, direct, routes, trees)

    def without_unencrypted(self, allowed: Callable[[str], bool]) -> Tables:
        """These tables without unencrypted tunnels, except tunnels to addresses that are ``allowed``."""
        return self.translated(lambda hop: hop if hop.may_pass(allowed) else None)


class Change(msgspec.Struct, frozen=True):
    """The steps from one state to another, in the order in which to do them.

    First new entries are set, routes before trees, so that the update loses no frame that could pass before
    it. Then our own short id changes, unless ``self_id`` is None. Then old entries are removed. No
    intermediate state has a loop: broadcasts have one parent in each state, and relays decrease a hop count.
    """

    set_direct: Mapping[ShortId, Hop] = msgspec.field(default_factory=dict)
    set_routes: Mapping[ShortId, Hop] = msgspec.field(default_factory=dict)
    set_trees: Mapping[ShortId, Tree] = msgspec.field(default_factory=dict)
    self_id: ShortId | None = None
    drop_trees: tuple[ShortId, ...] = ()
    drop_routes: tuple[ShortId, ...] = ()
    drop_direct: tuple[ShortId, ...] = ()

    def __bool__(self) -> bool:
        return self != NO_CHANGE


NO_CHANGE = Change()


def diff(old: Tables, new: Tables) -> Change:
    """The smallest change from ``old`` to ``new``. If ``new`` has no ``self_id``, the old one stays."""
    return Change(
        set_direct={key: hop for key, hop in new.direct.items() if old.direct.get(key) != hop},
        set_routes={key: hop for key, hop in new.routes.items() if old.routes.get(key) != hop},
        set_trees={
            key: tree
            for key, tree in new.trees.items()
            if (before := old.trees.get(key)) is not tree and before != tree  # ``is`` is only a shortcut
        },
        self_id=new.self_id if new.self_id != old.self_id else None,
        drop_trees=tuple(key for key in old.trees if key not in new.trees),
        drop_routes=tuple(key for key in old.routes if key not in new.routes),
        drop_direct=tuple(key for key in old.direct if key not in new.direct),
    )
