"""A base class for gossip channels that have one record for each peer.

Each peer writes only its own record, and increases its version with each change. A peer may receive a copy of
its own record that is newer than its own, for example from its previous run. If the contents differ, the peer
sends its record again with a higher version. Peers without this channel (Weave Net) forward it unread.

A record can arrive before its peer appears in the topology. Such an *early* record is kept briefly, and is
left out of the complete state.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from typing import Any, Protocol, Self

from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Broadcast, Keys, Merged, Outgoing
from tulle.mesh.gossip.early_records import EarlyRecords
from tulle.mesh.gossip.numbers import is_peer, is_version, next_version
from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import PeerName

MIN_INTERVAL = 0.2
"""Minimum seconds between our messages; changes in between are sent together."""


class Record(Protocol):
    """A named tuple with a version."""

    @property
    def version(self) -> int:
        """Increases with every change."""

    @property
    def order(self) -> Any:
        """The sort key: the newer of two records has the greater key. Different records with the same version
        must have different keys too."""

    def _replace(self, *, version: int) -> Self: ...


class PeerRecords[R: Record](ABC):
    """Stores, merges and announces the records.

    A subclass implements ``_encode`` and ``_decode``. To change this host's record, it sets ``_own`` and
    calls ``_announce``.
    """

    records_per_message = 1 << 32
    """The complete state is sent in parts of this many peers; by default in one part."""

    def __init__(self, me: PeerName) -> None:
        self.outbox: list[Outgoing] = []
        self.generation = 0
        """Increases with every change."""
        self._me = me
        self._own: R | None = None
        """What this host's record should contain. Its version is ignored, because ``_announce`` assigns
        it."""
        self._records: dict[PeerName, R] = {}  # the gossiped records, including our own
        self._known: Mapping[PeerName, PeerSummary] = {}  # the topology's peers, for subclasses
        self._early = EarlyRecords()  # which of ``_records`` are early, and when they expire
        self._sent_at = -math.inf  # when our record was last broadcast
        self._due = math.inf  # when a postponed broadcast is due
        self._encoded_for: tuple[int, list[PeerName]] = (-1, [])  # generation and peers of ``_encoded``
        self._encoded: list[bytes] = []
        """The last encoding of the complete state, from which every digest is computed."""

    @abstractmethod
    def _encode(self, records: Mapping[PeerName, R]) -> bytes:
        """Encode records, sorted by peer."""

    @abstractmethod
    def _decode(self, payload: bytes) -> Mapping[PeerName, R] | None:
        """Parse a message; None if its format is from a later version. Raises BadMessage."""

    def known_peers(self, peers: Mapping[PeerName, PeerSummary]) -> None:
        """Set the peers of the topology, as a view that stays current."""
        self._known = self._early.known = peers

    def peers_gone(self, names: Iterable[PeerName]) -> None:
        """Forget peers that left the topology. All peers do the same, so nothing is sent."""
        self._forget(name for name in names if name != self._me)

    def tick(self, now: Instant) -> None:
        """Send what has changed here; forget peers that did not appear in the topology."""
        if now.mono >= self._due:
            self._announce(now)
        self._forget(self._early.overdue(now))

    def next_deadline(self) -> float:
        return min(self._due, self._early.next_deadline())

    # -- the channel -------------------------------------------------------------------------------------

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        """The records of all known peers, in parts; equal on all peers with the same state."""
        names = sorted(self._records.keys() - self._early.names)
        if self._encoded_for != (self.generation, names):
            size = self.records_per_message
            parts = (names[at : at + size] for at in range(0, len(names), size))
            self._encoded = [self._encode({name: self._records[name] for name in part}) for part in parts]
            self._encoded_for = self.generation, names
        return [*self._encoded]

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        chosen = {name: self._records[name] for name in sorted(self._records.keys() & keys)}
        return [self._encode(chosen)] if chosen else []

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Merge records; a record of a peer outside the topology is kept briefly. Raises BadMessage."""
        records = self._decode(payload)
        if records is None:
            return Merged(NO_KEYS, NO_KEYS)
        fresh = []
        for name, record in records.items():
            if self._merge_one(name, record, now):
                fresh.append(name)
        stored = frozenset(name for name in records if name in self._records)
        return Merged(received=stored, fresh=frozenset(fresh))

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:  # noqa: B027
        """Ignored: this channel sends nothing to single peers."""

    # -- internals ---------------------------------------------------------------------------------------

    def _merge_one(self, name: PeerName, record: R, now: Instant) -> bool:
        """Merge one record. True if it was new, and must be passed on."""
        if not is_version(record.version) or not is_peer(name):
            return False
        old = self._records.get(name)
        if old is not None and record.order <= old.order:
            return False
        if name == self._me:  # from an earlier run, or from a peer with our peer ID
            self._put(name, record)
            self._announce(now)  # overrides it with a higher version, if its contents are wrong
            return False
        if old is None and not self._early.admit(name, now):  # there are too many early records
            return False
        self._put(name, record)
        return True

    def _announce(self, now: Instant) -> None:
        """Broadcast ``_own`` with a new version, if it differs from the gossiped record of this host.

        If the last broadcast was less than ``MIN_INTERVAL`` ago, ``tick`` does that later.
        """
        last, own = self._records.get(self._me), self._own
        if own is None or (last is not None and last == own._replace(version=last.version)):
            self._due = math.inf  # there is no record yet, or only its version differs
        elif now.mono < self._sent_at + MIN_INTERVAL:
            self._due = self._sent_at + MIN_INTERVAL
        else:
            version = next_version(last.version) if last is not None else 1
            self._put(self._me, own._replace(version=version))
            self._sent_at, self._due = now.mono, math.inf
            self.outbox.append(Broadcast(frozenset((self._me,))))

    def _put(self, name: PeerName, record: R) -> None:
        self._records[name] = record
        self.generation += 1

    def _forget(self, names: Iterable[PeerName]) -> None:
        for name in names:
            self._early.drop(name)
            if self._records.pop(name, None) is not None:
                self.generation += 1
