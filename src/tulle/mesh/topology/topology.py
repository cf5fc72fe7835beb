"""The topology CRDT: the latest description of each peer.

Each peer describes itself and its connections (``PeerSummary``), and increases the version with each change.
The description with the higher (version, uid) is kept, so merging is commutative, associative and idempotent,
and messages may be repeated, reordered or lost.

A peer that was restarted begins at version 0 with a new uid. When it receives the description from its
previous run, or another description that it did not send, it continues with a higher version.

Peers that others list, but that have not described themselves yet, are placeholders (uid and version 0).
Unreachable peers are removed (``collect_garbage``).
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from types import MappingProxyType

import msgspec

from tulle.mesh.gossip.numbers import MAX_VERSION, is_version, next_version
from tulle.mesh.peer_summary import ConnectionSummary, PeerSummary
from tulle.mesh.peername import PeerName
from tulle.mesh.short_ids import ShortIds
from tulle.mesh.topology.graph import Graph

MAX_PEERS = 4096
"""The maximum number of peers: the number of short ids."""

MAX_CONNECTIONS = 250_000
"""The maximum number of connections of all peers together: a full mesh of 500."""


class Merge(msgspec.Struct, frozen=True):
    """The result of merging an update.

    - ``fresh``: peers with a new description.
    - ``outdated``: peers of which we have a newer description than the sender.
    - ``self_conflict``: the update described us wrongly, and we increased our version.
    - ``refused``: how many peers were ignored because of the limits.
    """

    fresh: frozenset[PeerName]
    outdated: frozenset[PeerName]
    self_conflict: bool
    refused: int


def supersedes(theirs: PeerSummary, ours: PeerSummary) -> bool:
    """Whether their description of a peer replaces ours.

    If version and uid are equal, a description with a short id replaces one without: it completes a
    description that was made from a handshake.
    """
    if (theirs.version, theirs.uid) != (ours.version, ours.uid):
        return (theirs.version, theirs.uid) > (ours.version, ours.uid)
    return theirs.short_id is not None and ours.short_id is None


def placeholder(name: PeerName) -> PeerSummary:
    """The empty description of a peer of which only the ID is known."""
    return PeerSummary(name, nickname="", uid=0, version=0, short_id=None, connections=())


def is_placeholder(peer: PeerSummary) -> bool:
    """Whether only the ID of this peer is known."""
    return peer.uid == 0 and peer.version == 0 and peer.short_id is None and not peer.connections


def _identity(peer: PeerSummary) -> tuple[int, str, int | None]:
    return peer.uid, peer.nickname, peer.short_id


class Topology:
    """Stores the descriptions, and keeps the ``graph`` and the owners of ``short_ids`` consistent with
    them."""

    def __init__(self, me: PeerSummary) -> None:
        self.graph = Graph()
        self.short_ids = ShortIds()
        self._peers: dict[PeerName, PeerSummary] = {}
        self.placeholders: set[PeerName] = set()
        """The peers of which only the ID is known."""
        self.size = 0
        """The number of connections that all peers list."""
        self.revision = 0
        """Increases with every change."""
        self.hosts_revision = 0
        """Like ``revision``, but ignores changes that only concern connections between other peers."""
        self._name = me.name
        self._put(me)

    @property
    def peers(self) -> Mapping[PeerName, PeerSummary]:
        """All known peers by name, including placeholders."""
        return MappingProxyType(self._peers)

    @property
    def me(self) -> PeerSummary:
        return self._peers[self._name]

    def merge(self, update: Iterable[PeerSummary]) -> Merge:
        """Merge the descriptions that a neighbour has sent."""
        fresh: set[PeerName] = set()
        outdated: set[PeerName] = set()
        self_conflict = False
        refused = 0
        for theirs in update:
            ours = self._peers.get(theirs.name)
            if theirs is ours or not is_version(theirs.version):
                continue  # unchanged, or an impossible version, which the host itself could not override
            if theirs.name == self._name:
                self_conflict |= self._override_foreign(theirs)
            elif ours is None or supersedes(theirs, ours):
                if self._is_within_limits(theirs, ours):
                    self._put(theirs)
                    fresh.add(theirs.name)
                else:
                    refused += 1
            elif supersedes(ours, theirs):
                outdated.add(theirs.name)
        return Merge(frozenset(fresh), frozenset(outdated), self_conflict, refused)

    def add_from_handshake(self, peer: PeerSummary) -> bool:
        """Add a peer that described itself in a handshake. False if it is known, or beyond the limits."""
        known = self._peers.get(peer.name)
        if (known is not None and not is_placeholder(known)) or not self._is_within_limits(peer, known):
            return False
        self._put(peer)
        return True

    def connect(self, connection: ConnectionSummary) -> None:
        """Add a connection of ours. It replaces an earlier one to the same peer."""
        others = [known for known in self.me.connections if known.name != connection.name]
        self._update_self(replace(self.me, connections=(*others, connection)))

    def disconnect(self, peer: PeerName) -> None:
        """Remove our connection to this peer."""
        others = tuple(known for known in self.me.connections if known.name != peer)
        self._update_self(replace(self.me, connections=others))

    def set_established(self, peer: PeerName, established: bool) -> bool:
        """Set whether container frames pass on our connection to this peer. False if nothing changed."""
        before = self.me.connections
        after = tuple(
            replace(known, established=established) if known.name == peer else known for known in before
        )
        if after == before:
            return False
        self._update_self(replace(self.me, connections=after))
        return True

    def set_short_id(self, short_id: int) -> None:
        self._update_self(replace(self.me, short_id=short_id))

    def collect_garbage(self) -> tuple[PeerName, ...]:
        """Remove the peers to which no chain of connections exists, and return them."""
        gone = sorted(self._peers.keys() - self.graph.reach(self._name))
        for name in gone:
            peer = self._peers.pop(name)
            self.size -= len(peer.connections)
            if peer.short_id is not None:
                self.short_ids.release(name, peer.short_id)
        if gone:
            self.revision += 1
            self.hosts_revision += 1
            self.graph.remove(gone)
            self.placeholders.difference_update(gone)
        return tuple(gone)

    def _override_foreign(self, theirs: PeerSummary) -> bool:
        """Increase our version beyond a description of us that we did not send. Returns whether it did."""
        me = self.me
        is_from_other_run = theirs.uid != me.uid and theirs.version >= me.version
        could_replace_ours = is_from_other_run or theirs.version > me.version
        if not could_replace_ours or theirs.version == MAX_VERSION:  # no version can exceed the maximum
            return False
        self._put(replace(me, version=next_version(theirs.version)))
        return True

    def _update_self(self, changed: PeerSummary) -> None:
        self._put(replace(changed, version=next_version(changed.version)))

    def _is_within_limits(self, theirs: PeerSummary, ours: PeerSummary | None) -> bool:
        """Whether ``theirs`` can replace ``ours`` without exceeding ``MAX_CONNECTIONS`` or ``MAX_PEERS``."""
        listed = len(ours.connections) if ours else 0
        if self.size + len(theirs.connections) - listed > MAX_CONNECTIONS:
            return False
        if len(self._peers) + 1 + len(theirs.connections) <= MAX_PEERS:  # even if all of them are new
            return True
        new_peers = 0 if ours else 1
        new_peers += sum(connection.name not in self._peers for connection in theirs.connections)
        return len(self._peers) + new_peers <= MAX_PEERS

    def _put(self, peer: PeerSummary) -> None:
        """Store a description, update all indexes and counters, and add placeholders for its neighbours."""
        before = self._peers.get(peer.name)
        if before is not None:
            self.size -= len(before.connections)
            if before.short_id is not None and before.short_id != peer.short_id:
                self.short_ids.release(peer.name, before.short_id)
        if peer.short_id is not None and (before is None or before.short_id != peer.short_id):
            self.short_ids.claim(peer.name, peer.short_id)
        self.revision += 1
        if before is None or peer.name == self._name or _identity(before) != _identity(peer):
            self.hosts_revision += 1
        self._peers[peer.name] = peer
        if is_placeholder(peer):
            self.placeholders.add(peer.name)
        else:
            self.placeholders.discard(peer.name)
        self.size += len(peer.connections)
        for connection in peer.connections:
            if connection.name not in self._peers:
                self._peers[connection.name] = placeholder(connection.name)
                self.placeholders.add(connection.name)
                self.hosts_revision += 1
        self.graph.put(peer)
