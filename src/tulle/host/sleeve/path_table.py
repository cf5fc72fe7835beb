"""The open paths of the sleeve, with the indexes in which its packet loop looks them up, and their counters.

A path is added when it is opened, and can receive from then on. It carries frames only while it has a
*neighbour*, the short id of the host at its other end. A path to a tulle peer is a ``Native``; the others are
paths to Weave Net peers.
"""

from collections.abc import Callable

from tulle.datapath.sleeve.commands import PathCounters, PathId
from tulle.datapath.tables import ShortId
from tulle.host.sleeve.native import Native
from tulle.host.sleeve.paths import Path

_NO_COUNT = PathCounters(0, 0, 0, 0)


class PathTable:
    """``on_path_lost`` is called with a neighbour's short id when a path stops carrying its frames."""

    def __init__(self, on_path_lost: Callable[[ShortId], None]) -> None:
        self.by_id: dict[PathId, Path] = {}
        self.by_index: dict[int, Native] = {}
        """The paths to tulle peers, by the index at the start of their datagrams."""
        self.by_neighbour: dict[int, Path] = {}
        """The path that carries each neighbour's frames, by short id."""
        self._neighbour_of: dict[PathId, ShortId] = {}
        self._on_path_lost = on_path_lost
        self._dropped_by_closed_paths = 0
        self._reported_counts: dict[PathId, PathCounters] = {}  # at the last ``changed_counts``

    def add(self, path_id: PathId, path: Path) -> None:
        self.by_id[path_id] = path
        if isinstance(path, Native):
            self.by_index[path.index] = path

    def close(self, path_id: PathId) -> None:
        """Remove an open path, and close it."""
        path = self.by_id.pop(path_id)
        self._dropped_by_closed_paths += path.count().dropped
        self.set_neighbour(path_id, None)
        if isinstance(path, Native):
            self.by_index.pop(path.index, None)
        path.close()

    def set_neighbour(self, path_id: PathId, neighbour: ShortId | None) -> None:
        """Set the neighbour of a path. Of several paths to one neighbour, the last one set is used."""
        before = self._neighbour_of.pop(path_id, None)
        if before is not None and before != neighbour:
            self._on_path_lost(before)
        if neighbour is not None:
            self._neighbour_of[path_id] = neighbour
        self.by_neighbour = {short_id: self.by_id[key] for key, short_id in self._neighbour_of.items()}

    def prefixes(self) -> set[bytes]:
        """The first bytes of the datagrams that the open paths receive."""
        return {path.prefix for path in self.by_id.values()}

    def count(self, path_id: PathId) -> PathCounters:
        """The counters of a path; all zero if it is not open."""
        path = self.by_id.get(path_id)
        return path.count() if path is not None else _NO_COUNT

    def changed_counts(self) -> dict[PathId, PathCounters]:
        """The counters of all paths that have changed since the last call."""
        counts = {path_id: path.count() for path_id, path in self.by_id.items()}
        before, self._reported_counts = self._reported_counts, counts
        return {path_id: count for path_id, count in counts.items() if count != before.get(path_id)}

    def dropped(self) -> int:
        """How many datagrams all paths have dropped, including the closed paths."""
        return self._dropped_by_closed_paths + sum(path.count().dropped for path in self.by_id.values())
