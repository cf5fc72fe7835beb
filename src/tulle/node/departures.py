"""Gossips which hosts have left the cluster, so that no peer keeps dialling them.

A host that merely stops or fails is still dialled, and is reported as lost for ``SEARCH`` seconds (an hour).
A host that leaves for good broadcasts a *departure* first, which the other hosts remember for the same time.

A departure names the UID of the daemon's run. So if the host appears with another UID, it has returned, and
its departure is dropped.
"""

import math
from collections.abc import Set
from hashlib import blake2b

import msgspec

from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Broadcast, Keys, Merged, Outgoing
from tulle.mesh.gossip.numbers import is_peer
from tulle.mesh.gossip.packed_message import pack, unpack
from tulle.mesh.outages import SEARCH
from tulle.mesh.peername import PeerName

_FORMAT = 1
_MAX_HOSTS = 4096


class _Departure(msgspec.Struct, frozen=True, array_like=True):
    """The gossiped record of the host with the peer ID ``name``.

    ``uid``: the UID of the run in which the host left. ``minutes``: the record's remaining lifetime.

    The minutes are rounded down, so the record expires even if hosts keep sending it to each other.
    """

    name: int
    uid: int
    minutes: int


class Departures:
    """The gossip channel "tulle-departures"."""

    name = "tulle-departures"

    def __init__(self) -> None:
        self.outbox: list[Outgoing] = []
        self._left: dict[PeerName, int] = {}
        """The UID of each host that has left."""
        self._until: dict[PeerName, float] = {}  # when each departure expires, by the monotonic clock
        self.changed = False
        """Set when a departure is added. The node resets it when it has handled the change."""

    def leave(self, me: PeerName, uid: int, now: Instant) -> None:
        """Broadcast the departure of this host."""
        self._add(me, uid, SEARCH, now)
        self.outbox.append(Broadcast(frozenset((me,))))

    @property
    def left(self) -> Set[PeerName]:
        """All hosts that have left and are not back."""
        return self._left.keys()

    def seen(self, peer: PeerName, uid: int) -> None:
        """Note that a peer is in the topology with this UID. A new UID ends the peer's departure."""
        if self._left.get(peer, uid) != uid:
            del self._left[peer], self._until[peer]

    def tick(self, now: Instant) -> None:
        for peer in [peer for peer, until in self._until.items() if until <= now.mono]:
            del self._left[peer], self._until[peer]

    def next_deadline(self) -> float:
        return min(self._until.values(), default=math.inf)

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        return self.encode_some(dialect, frozenset(self._left), now) if self._left else []

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        chosen = [
            _Departure(name, uid, int(self._until[name] - now.mono) // 60)
            for name, uid in self._left.items()
            if name in keys
        ]
        return [pack(_FORMAT, [departure for departure in chosen if departure.minutes > 0])]

    def digest(self, fine: bool, now: Instant) -> bytes:
        known = repr(sorted(self._left.items())).encode()
        return blake2b(known, digest_size=16).digest()

    def compare(self, theirs: bytes, fine: bool, sender: PeerName, now: Instant) -> Keys | None:
        """The departures to send to ``sender``: all if the digests differ, as a hash does not show which."""
        return NO_KEYS if theirs == self.digest(fine, now) else frozenset(self._left)

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """See ``Channel``. Raises BadMessage."""
        received: list[_Departure] = unpack(payload, _FORMAT, list[_Departure], "hosts that have left") or []
        valid = [
            departure
            for departure in received
            if is_peer(departure.name) and 0 < departure.uid < (1 << 64) and departure.minutes > 0
        ]
        fresh = set()
        for departure in valid:
            peer, seconds = PeerName(departure.name), min(60.0 * departure.minutes, SEARCH)
            if self._add(peer, departure.uid, seconds, now):
                fresh.add(peer)
        peers = frozenset(PeerName(departure.name) for departure in valid)
        return Merged(received=peers, fresh=frozenset(fresh))

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Ignored: this channel sends nothing to single peers."""

    def _add(self, peer: PeerName, uid: int, seconds: float, now: Instant) -> bool:
        """Store a departure for so many seconds, and return whether it was stored.

        Of two departures of one host, all hosts keep the departure with the greater UID. UIDs are random, so
        that need not be the later departure, but all hosts choose alike.
        """
        if self._left.get(peer, 0) >= uid or (peer not in self._left and len(self._left) >= _MAX_HOSTS):
            return False
        self._left[peer], self._until[peer] = uid, now.mono + seconds
        self.changed = True
        return True
