"""Limits the records of peers that are not in the topology yet.

A channel may deliver a peer's record before the topology contains the peer. Such a record is *early*. Any
host can invent peer IDs, so the number of these records and their lifetime are limited.
"""

import math
from collections.abc import Container, Set

from tulle.instant import Instant
from tulle.mesh.peername import PeerName

KEEP_SECONDS = 30.0
"""How long a record is kept if its peer does not appear in the topology. The time is short, because records
of dead hosts arrive too when a partition ends, and must be gone within a minute. The periodic comparison of
digests brings back a record that expires too soon."""

MAX_RECORDS = 1024


class EarlyRecords:
    """Tracks which peers have early records, and when these expire. The channel stores the records itself.

    The channel sets ``known`` to a live view of the topology's peers.
    """

    def __init__(self) -> None:
        self.known: Container[PeerName] = frozenset()
        self._until: dict[PeerName, float] = {}

    def admit(self, name: PeerName, now: Instant) -> bool:
        """Whether the channel may store its first record of this peer. For an unknown peer, a timer
        starts."""
        if name in self.known:
            return True
        if len(self._until) >= MAX_RECORDS:
            return False
        self._until[name] = now.mono + KEEP_SECONDS
        return True

    def overdue(self, now: Instant) -> list[PeerName]:
        """The peers whose early records have expired. Peers that are known by now are no longer tracked."""
        if not self._until:
            return []
        self._until = {name: until for name, until in self._until.items() if name not in self.known}
        return [name for name, until in self._until.items() if now.mono >= until]

    def drop(self, name: PeerName) -> None:
        self._until.pop(name, None)

    @property
    def names(self) -> Set[PeerName]:
        return self._until.keys()

    def __contains__(self, name: PeerName) -> bool:
        return name in self._until

    def next_deadline(self) -> float:
        """When the next record expires, on the monotonic clock."""
        return min(self._until.values()) if self._until else math.inf
