"""A queue of deadlines, one for each key."""

import heapq
import math

_SLACK = 16
"""The heap is rebuilt if it has more than two entries for each key, plus this number."""


class DueTimes[Key: int]:
    """A priority queue that tells which keys, such as paths to probe, are due.

    Times are monotonic seconds; infinity means never.
    """

    def __init__(self) -> None:
        self._due: dict[Key, float] = {}
        self._entries: list[tuple[float, Key]] = []
        """A heap of (deadline, key). An entry that differs from ``_due`` is outdated, and is skipped
        later."""

    def __contains__(self, key: Key) -> bool:
        return key in self._due

    def plan(self, key: Key, at: float) -> None:
        """Set the deadline of a key, and replace any earlier deadline."""
        if self._due.get(key) == at:
            return
        self._due[key] = at
        if at == math.inf:
            return
        heapq.heappush(self._entries, (at, key))
        if len(self._entries) > 2 * len(self._due) + _SLACK:
            self._entries = [(at, key) for key, at in self._due.items() if at < math.inf]
            heapq.heapify(self._entries)

    def drop(self, key: Key) -> None:
        self._due.pop(key, None)

    def first(self) -> float:
        """The next deadline."""
        entries = self._entries
        while entries and self._due.get(entries[0][1]) != entries[0][0]:
            heapq.heappop(entries)
        return entries[0][0] if entries else math.inf

    def take(self, until: float) -> list[Key]:
        """Remove and return the keys that are due by ``until``, the earliest first."""
        taken = []
        while self.first() <= until:
            _, key = heapq.heappop(self._entries)
            del self._due[key]
            taken.append(key)
        return taken
