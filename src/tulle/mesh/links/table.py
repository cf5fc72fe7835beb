"""The table of the mesh's open TCP connections, and the rule for which connection to a peer is its link.

The class ``Link`` stands for any connection. The connection that is kept as the link to its peer is *up*. A
second connection to that peer is a *duplicate*, and may replace the link. A link that seems dead is *stale*.
"""

import math
from collections.abc import Mapping, Set
from enum import Enum, auto
from types import MappingProxyType

from tulle.mesh.links.connection import Link
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peername import PeerName


class Survivor(Enum):
    """Which of two connections to one peer is kept."""

    OLD = auto()
    NEW = auto()
    NEITHER = auto()
    UNDECIDED = auto()  # until it is known whether the old process still runs


def choose_survivor(old: Link, new: Link) -> Survivor:
    """Choose between two connections to one peer, so that both ends choose the same. The first match decides:

    1. A stale link is replaced. The other end notices by itself that the link is dead.
    2. If the UIDs differ, two processes have one peer ID. The choice waits until it is known whether the old
       process still runs.
    3. The connection with the higher ``preference`` is kept. That is how much the end that dialled prefers
       the address. This step is skipped if the peer's handshake (``hello``) has no preference.
    4. The connection with the lower ``conn_uid`` is kept, a number that both ends derive from the handshake.
       If these are equal too, neither connection is kept.
    """
    assert old.hello is not None
    assert new.hello is not None
    if old.stale:
        return Survivor.NEW
    if old.hello.uid != new.hello.uid:
        return Survivor.UNDECIDED
    if new.hello.preference is not None and old.preference != new.preference:
        return Survivor.NEW if new.preference > old.preference else Survivor.OLD
    if old.conn_uid == new.conn_uid:
        return Survivor.NEITHER
    return Survivor.NEW if new.conn_uid < old.conn_uid else Survivor.OLD


class LinkTable:
    """Indexes the open connections by id, and the links and their duplicates by peer."""

    def __init__(self) -> None:
        self._all: dict[LinkId, Link] = {}
        self._up: dict[PeerName, Link] = {}
        self._natives: set[PeerName] = set()  # the peers in ``_up`` that run tulle
        self._stale: set[PeerName] = set()  # the peers in ``_up`` whose link was stale at ``update_stale``
        self._duplicates: dict[LinkId, Link] = {}
        self._promoted: list[Link] = []  # duplicates that have become links, until ``take_promoted``
        self.next_deadline = math.inf
        """The earliest deadline of any connection. It can be too early, because received data extends
        timeouts."""

    @property
    def all(self) -> Mapping[LinkId, Link]:
        return MappingProxyType(self._all)

    @property
    def up(self) -> Mapping[PeerName, Link]:
        return MappingProxyType(self._up)

    @property
    def not_stale(self) -> Set[PeerName]:
        return self._up.keys() - self._stale if self._stale else self._up.keys()

    def set_local_ips(self, ips: Set[str]) -> list[Link]:
        """Set this host's addresses. Marks and returns the connections whose local address is gone.

        ``ips`` does not list link-local addresses, so connections from those are never marked.
        """
        for link in self._all.values():
            local_ip = link.local[0]
            is_link_local = "%" in local_ip  # it has a zone, as in fe80::1%eth0
            link.lost_address = not is_link_local and local_ip not in ips
        self.update_stale()
        return [link for link in self._all.values() if link.lost_address]

    def update_stale(self) -> None:
        """Update the cached set of stale links after a link has become stale or recovered."""
        self._stale = {peer for peer, link in self._up.items() if link.stale}

    def add(self, link: Link) -> None:
        self._all[link.id] = link
        self.schedule(link)

    def schedule(self, link: Link) -> None:
        """Update ``next_deadline`` after the deadline of this connection may have become earlier."""
        self.next_deadline = min(self.next_deadline, link.next_deadline)

    def reschedule(self) -> None:
        self.next_deadline = min((link.next_deadline for link in self._all.values()), default=math.inf)

    def remove(self, link: Link) -> bool:
        """Remove a connection; True if it was the link to its peer."""
        del self._all[link.id]
        self._duplicates.pop(link.id, None)
        peer = link.peer
        if peer is None or self._up.get(peer) is not link:
            return False
        del self._up[peer]
        self._natives.discard(peer)
        self._stale.discard(peer)
        return True

    def mark_up(self, link: Link) -> None:
        """Make this connection the link to its peer."""
        assert link.peer is not None
        assert link.peer not in self._up
        self._up[link.peer] = link
        if self._duplicates.pop(link.id, None) is not None:
            self._promoted.append(link)
        if link.is_native:
            self._natives.add(link.peer)

    def natives(self) -> set[PeerName]:
        return set(self._natives)

    def add_duplicate(self, link: Link) -> None:
        """Add a connection that may replace the link to its peer."""
        self._duplicates[link.id] = link

    def duplicates(self, peer: PeerName) -> list[Link]:
        """The connections that may replace the link to ``peer``, oldest first."""
        return [link for link in self._duplicates.values() if link.peer == peer] if self._duplicates else []

    def take_promoted(self) -> list[Link]:
        """The duplicates that have become links since the last call."""
        promoted, self._promoted = self._promoted, []
        return promoted

    def inbound(self) -> dict[str, Link]:
        """The inbound connections by remote IP address."""
        return {link.remote[0]: link for link in self._all.values() if not link.outbound}
