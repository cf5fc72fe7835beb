"""Tombstones: remembers which records of a channel were removed.

A tombstone must outlive every copy of the record. Hosts can be offline for any length of time, and clocks
differ, so tombstones are limited by number, not by age. They do not count towards a channel's record limit.

Only the ``LATEST`` tombstones are part of the complete state. An older tombstone is sent only in reply to a
peer that sends a copy of the removed record (``Merged.outdated``).
"""

from collections.abc import Hashable, Iterator
from itertools import islice

LATEST = 512
"""The number of tombstones in the complete state."""


class RemovedRecords[K: Hashable, V]:
    """The tombstone of each removed record, in order of arrival."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._known: dict[K, V] = {}

    def __len__(self) -> int:
        return len(self._known)

    def __iter__(self) -> Iterator[K]:
        return iter(self._known)

    def get(self, key: K) -> V | None:
        """The tombstone of a record; None if the record was not removed, or too long ago."""
        return self._known.get(key)

    def add(self, key: K, value: V) -> K | None:
        """Add a tombstone. Returns the key of the oldest tombstone if that was evicted to make room."""
        self._known.pop(key, None)
        self._known[key] = value
        if len(self._known) <= self._limit:
            return None
        oldest = next(iter(self._known))
        del self._known[oldest]
        return oldest

    def drop(self, key: K) -> V | None:
        """Remove and return a tombstone, because the record exists again or the tombstone is no longer
        needed."""
        return self._known.pop(key, None)

    def latest(self) -> list[K]:
        """The tombstones that are part of the complete state."""
        return list(islice(reversed(self._known), LATEST))
