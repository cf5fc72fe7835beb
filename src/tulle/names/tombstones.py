"""Decides how long the tombstones of deleted DNS records are gossiped and kept.

A tombstone must outlive every copy of the record that it removed. Its age is counted from its arrival at this
peer, so no wall clock matters.

A tombstone is gossiped until it is ``SPREAD_FOR`` seconds old. Then it is *silent* until the age of
``KEPT_FOR``: it still prevents the record from coming back, but is sent only to a peer that gossips an old
copy of the record. Without the silent phase, tombstones would never disappear: a peer that has forgotten a
tombstone would get it back from a neighbour that received it later, and count its age from zero again.

A peer may return with an old copy after all others have forgotten the tombstone. The host that had registered
the record then removes it again.
"""

import math
from collections.abc import Iterator, Set
from itertools import chain, islice, takewhile

from tulle.instant import Instant
from tulle.names.entry import Key

SPREAD_FOR = 30 * 60.0
KEPT_FOR = 2 * 60 * 60.0


class Tombstones:
    """The expiry time of each tombstone. All last equally long, so they expire in the order of arrival."""

    def __init__(self) -> None:
        self._spreading: dict[Key, float] = {}  # when each falls silent
        self._silent: dict[Key, float] = {}  # when each is forgotten
        self._restored: dict[Key, None] = {}  # read from disk, and without a time yet

    def __len__(self) -> int:
        return len(self._spreading) + len(self._silent) + len(self._restored)

    @property
    def silent(self) -> Set[Key]:
        """Tombstones that are no longer sent."""
        return self._silent.keys()

    def restore(self, key: Key) -> None:
        """Add a stored tombstone: its time starts again at the next tick."""
        self._restored[key] = None

    def add(self, key: Key, now: Instant) -> None:
        self.remove(key)
        self._spreading[key] = now.mono + SPREAD_FOR

    def remove(self, key: Key) -> None:
        for phase in (self._spreading, self._silent, self._restored):
            phase.pop(key, None)

    def newest_first(self) -> Iterator[Key]:
        """All of them, by the time of their arrival here."""
        return chain(reversed(self._spreading), reversed(self._silent), reversed(self._restored))

    def beyond(self, limit: int) -> list[Key]:
        """The oldest tombstones, which the caller must drop so that only ``limit`` remain."""
        return list(islice(chain(self._silent, self._spreading), max(0, len(self) - limit)))

    def expired(self, now: Instant) -> list[Key]:
        """Update the phases, and return the keys whose tombstones have expired."""
        for key in list(self._restored):
            self.add(key, now)
        for key in _due(self._spreading, now):
            self._silent[key] = self._spreading.pop(key) + KEPT_FOR - SPREAD_FOR
        forgotten = _due(self._silent, now)
        for key in forgotten:
            del self._silent[key]
        return forgotten

    def next_deadline(self) -> float:
        """When ``expired`` has something to do, on the monotonic clock."""
        if self._restored:
            return -math.inf
        phases = (deadlines for deadlines in (self._spreading, self._silent) if deadlines)
        return min((next(iter(deadlines.values())) for deadlines in phases), default=math.inf)


def _due(deadlines: dict[Key, float], now: Instant) -> list[Key]:
    return [key for key, _ in takewhile(lambda item: item[1] <= now.mono, deadlines.items())]
