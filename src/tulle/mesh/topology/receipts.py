"""The bookkeeping of ``dissemination`` about the current description of each peer in the topology.

A *description* is a peer's versioned part of the topology, with its links. In both classes, ``name`` is the
peer that is described, and ``neighbour`` or ``sender`` is a peer with which descriptions are exchanged.

``Receipts`` remembers which neighbours already have a description, so that they do not get it again.
``DescriptionSources`` remembers from which neighbour and when it came.
"""

from collections.abc import Iterable, Iterator
from itertools import takewhile

import msgspec

from tulle.mesh.peername import PeerName


class Receipts:
    """Which neighbours have each description. A set of neighbours is a bit mask, so hundreds of peers and
    neighbours take only kilobytes.

    A ``neighbour`` that is None or unknown has no bit, so it never counts as having a description.
    """

    def __init__(self) -> None:
        self._slots: dict[PeerName, int] = {}
        """The bit position of each neighbour."""
        self._holders: dict[PeerName, int] = {}
        """For each described peer, the bit set of the neighbours that have its description."""

    def neighbour_up(self, neighbour: PeerName) -> None:
        """Add a neighbour that has no descriptions yet."""
        used = set(self._slots.values())
        self._slots[neighbour] = next(slot for slot in range(len(used) + 1) if slot not in used)

    def neighbour_down(self, neighbour: PeerName) -> frozenset[PeerName]:
        """Remove a neighbour. Returns the peers whose descriptions it had.

        Accepts unknown neighbours: after an error while a link was set up, the link must still be removed
        completely.
        """
        slot = self._slots.pop(neighbour, None)
        if slot is None:
            return frozenset()
        mask = 1 << slot
        had = frozenset(name for name, holders in self._holders.items() if holders & mask)
        for name in had:
            self._holders[name] &= ~mask
        return had

    def reset(self, name: PeerName) -> None:
        """There is a new description of this peer, which no neighbour has."""
        self._holders[name] = 0

    def forget(self, names: Iterable[PeerName]) -> None:
        """These peers were removed from the topology."""
        for name in names:
            self._holders.pop(name, None)

    def add(self, neighbour: PeerName | None, names: Iterable[PeerName]) -> None:
        """This neighbour has our descriptions of these peers."""
        mask, holders = self._mask(neighbour), self._holders
        for name in names:
            holders[name] = holders.get(name, 0) | mask

    def remove(self, neighbour: PeerName | None, name: PeerName) -> None:
        """This neighbour does not have our description of ``name``."""
        self._holders[name] = self._holders.get(name, 0) & ~self._mask(neighbour)

    def missing(self, neighbour: PeerName | None, names: Iterable[PeerName]) -> list[PeerName]:
        """The peers in ``names`` whose description this neighbour may lack, in the same order."""
        mask, holders = self._mask(neighbour), self._holders
        return [name for name in names if not holders.get(name, 0) & mask]

    def _mask(self, neighbour: PeerName | None) -> int:
        """The bit of this neighbour; 0 if it is unknown."""
        slot = self._slots.get(neighbour) if neighbour is not None else None
        return 0 if slot is None else 1 << slot


class _Source(msgspec.Struct, frozen=True):
    sender: PeerName | None
    at: float


class DescriptionSources:
    """The senders of the current descriptions, sorted by time, so that recent ones are found quickly."""

    def __init__(self) -> None:
        self._sources: dict[PeerName, _Source] = {}

    def set(self, name: PeerName, sender: PeerName | None, mono: float) -> None:
        """``sender`` sent us a new description of ``name``; None if we created it."""
        self._sources.pop(name, None)
        self._sources[name] = _Source(sender, mono)

    def forget(self, names: Iterable[PeerName]) -> None:
        """These peers were removed from the topology."""
        for name in names:
            self._sources.pop(name, None)

    def sender(self, name: PeerName) -> PeerName | None:
        """Who sent us the description of ``name``; None if we created it."""
        source = self._sources.get(name)
        return source.sender if source else None

    def since(self, mono: float) -> frozenset[PeerName]:
        """The peers whose description is newer than this time."""
        return frozenset(name for name, _ in self._latest(mono))

    def is_newer_than(self, name: PeerName, mono: float) -> bool:
        """Whether the description of ``name`` is newer than this time."""
        source = self._sources.get(name)
        return source is not None and source.at > mono

    def received_from(self, sender: PeerName, since: float) -> frozenset[PeerName]:
        """The peers whose description ``sender`` sent us after this time."""
        return frozenset(name for name, source in self._latest(since) if source.sender == sender)

    def _latest(self, since: float) -> Iterator[tuple[PeerName, _Source]]:
        return takewhile(lambda item: item[1].at > since, reversed(self._sources.items()))
