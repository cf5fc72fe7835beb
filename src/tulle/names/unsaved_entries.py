"""Tracks the new DNS names that must not be gossiped yet, because they are not on disk.

Removals do not wait. If a crash loses one, the next daemon finds the container gone, and removes its names
again.
"""

from tulle.names.entry import Entry, Key


class UnsavedEntries:
    """The names that have to wait; ``key in unsaved`` checks one."""

    def __init__(self) -> None:
        self._new: set[Key] = set()  # not handed to the writer yet
        self._collected: set[Key] = set()  # being written

    def __contains__(self, key: object) -> bool:
        return key in self._new or key in self._collected

    def add(self, entry: Entry) -> None:
        """An entry has changed. A live entry waits for the next write, and a tombstone ends the wait."""
        self._collected.discard(entry.key)
        if entry.live:
            self._new.add(entry.key)
        else:
            self._new.discard(entry.key)

    def collect(self) -> None:
        """The caller has taken all entries that were added so far, and begins to write them."""
        self._collected |= self._new
        self._new = set()

    def written(self) -> set[Key]:
        """All collected entries are on disk. Returns the entries that may be announced now."""
        waited, self._collected = self._collected, set()
        return waited
