"""The ring CRDT: which peer owns which part of the address range.

The ring is a sorted list of entries. Each entry has an address, its *token*, and the peer that owns the
entry's *arc*: the addresses from this token up to the next token. The last arc wraps around to the first
token. Only the owner changes an entry, and raises its version each time, so the higher version is newer. The
exception is a takeover of a removed peer's entries (``transfer``). Tokens are never removed.

Rings are immutable; every change makes a new ring. Addresses are integers, ends are exclusive.
"""

from bisect import bisect_right
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from hashlib import blake2b
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.mesh.peername import PeerName

TAKEOVER_STEP = 100
"""How far a takeover raises versions, so that they exceed changes of the old owner that we have not seen."""

MAX_VERSION = 0xFFFF_FFFF

MAX_ENTRIES = 1 << 17
"""Longer rings are refused: no real cluster has this many entries, and every peer has to store it."""


class Range(NamedTuple):
    """Addresses from ``start`` up to but not including ``end``."""

    start: int
    end: int

    @property
    def size(self) -> int:
        return self.end - self.start

    def __contains__(self, address: object) -> bool:
        return isinstance(address, int) and self.start <= address < self.end

    def __str__(self) -> str:
        return f"{IPv4Address(self.start)}-{IPv4Address(self.end - 1)}"

    def clip(self, other: Range) -> Range:
        """The part inside ``other``; its size is <= 0 if there is none."""
        return Range(max(self.start, other.start), min(self.end, other.end))


@dataclass(frozen=True, slots=True)
class Entry:
    """The owner of the arc that begins at ``token``.

    ``free`` is how many free addresses the owner last reported there: a hint about whom to ask for space.
    """

    token: int
    peer: PeerName
    version: int
    free: int

    def raised(self, by: int = 1) -> Entry:
        """The same entry with a higher version, to mark a change."""
        return replace(self, version=min(self.version + by, MAX_VERSION))


class Arc(NamedTuple):
    """An entry with the addresses of its arc: one range, or two if the arc wraps around."""

    entry: Entry
    ranges: tuple[Range, ...]


class Span(NamedTuple):
    """Adjacent arcs of one owner. ``free``: at most so many of their addresses are free."""

    peer: PeerName
    range: Range
    free: int


class RingInvalid(Exception):
    """Entries that are not a valid ring; the text says which rule they break."""


@dataclass(frozen=True)
class Ring:
    """An immutable map from the addresses ``[start, end)`` to the peers that own them.

    Without entries, IPAM is not bootstrapped yet.

    ``seeds`` are the peers among which the range was first divided. Rings with different seeds were made
    independently and can never be merged.
    """

    start: int
    end: int
    entries: tuple[Entry, ...] = ()
    seeds: tuple[PeerName, ...] = ()

    @property
    def range(self) -> Range:
        return Range(self.start, self.end)

    @cached_property
    def tokens(self) -> list[int]:
        """All tokens, ascending."""
        return [entry.token for entry in self.entries]

    @cached_property
    def digest(self) -> bytes:
        entries = [(entry.token, entry.peer, entry.version, entry.free) for entry in self.entries]
        return blake2b(repr((self.start, self.end, self.seeds, entries)).encode(), digest_size=16).digest()

    @cached_property
    def owners(self) -> frozenset[PeerName]:
        return frozenset(entry.peer for entry in self.entries)

    @cached_property
    def is_unused(self) -> bool:
        """Whether the owners report every address as free."""
        return sum(entry.free for entry in self.entries) == self.range.size

    @cached_property
    def digests_by_owner(self) -> dict[PeerName, bytes]:
        """A hash of the tokens and versions of each owner."""
        hashes = {owner: blake2b(digest_size=8) for owner in self.owners}
        for entry in self.entries:
            hashes[entry.peer].update(b"%d/%d," % (entry.token, entry.version))
        return {owner: hashed.digest() for owner, hashed in hashes.items()}

    def distance(self, index: int) -> int:
        """The number of addresses in the arc of entry ``index``."""
        entry = self.entries[index]
        if index + 1 < len(self.entries):
            return self.entries[index + 1].token - entry.token
        return (self.end - entry.token) + (self.entries[0].token - self.start)  # the last arc wraps around

    def check(self) -> None:
        """Raise RingInvalid unless entries are sorted, unique, in range, and no larger than their arcs."""
        previous = -1
        for entry in self.entries:
            if entry.token <= previous:
                raise RingInvalid("ring entries are not sorted by token")
            if not self.start <= entry.token < self.end:
                raise RingInvalid(f"ring token {IPv4Address(entry.token)} is outside {self.range}")
            previous = entry.token
        for index, entry in enumerate(self.entries):
            if entry.free > self.distance(index):
                raise RingInvalid(
                    f"ring entry {IPv4Address(entry.token)} reports {entry.free} free addresses"
                    f" of {self.distance(index)}"
                )

    def arcs(self, owner: PeerName | None = None) -> Iterator[Arc]:
        """Entries with their ranges, by token: all, or only one owner's."""
        last = len(self.entries) - 1
        for index, entry in enumerate(self.entries):
            if owner is not None and entry.peer != owner:
                continue
            if index < last:
                yield Arc(entry, (Range(entry.token, self.entries[index + 1].token),))
            else:
                tail = Range(entry.token, self.end)
                head = Range(self.start, self.entries[0].token)
                yield Arc(entry, (tail, head) if head.size > 0 else (tail,))

    def index_of(self, address: int) -> int:
        """The index of the entry whose arc has the address. The ring must not be empty."""
        return (bisect_right(self.tokens, address) - 1) % len(self.entries)

    def owner(self, address: int) -> PeerName | None:
        """The owner of the address; None outside the range or before the bootstrap."""
        if not self.entries or address not in self.range:
            return None
        return self.entries[self.index_of(address)].peer

    def owned_ranges(self, peer: PeerName) -> list[Range]:
        """The ranges of a peer, ascending; adjacent arcs are joined."""
        pieces = sorted(piece for arc in self.arcs(peer) for piece in arc.ranges)
        joined: list[Range] = []
        for piece in pieces:
            if joined and joined[-1].end == piece.start:
                joined[-1] = Range(joined[-1].start, piece.end)
            else:
                joined.append(piece)
        return joined

    def free_spans(self, within: Range, owners: Container[PeerName]) -> list[Span]:
        """Where these owners report free addresses in a range, ascending.

        Tokens are never removed, so in an old ring even a large range consists of small arcs.
        """
        arcs = (arc for arc in self.arcs() if arc.entry.free and arc.entry.peer in owners)
        pieces = {piece.clip(within): arc.entry for arc in arcs for piece in arc.ranges}
        spans: list[Span] = []
        for piece in sorted(piece for piece in pieces if piece.size > 0):
            peer, free = pieces[piece].peer, min(pieces[piece].free, piece.size)
            if spans and (last := spans[-1]).peer == peer and last.range.end == piece.start:
                spans[-1] = Span(peer, Range(last.range.start, piece.end), last.free + free)
            else:
                spans.append(Span(peer, piece, free))
        return spans

    def free_by_owner(self, wanted: Range) -> dict[PeerName, int]:
        """For each owner of a part of ``wanted``: the free addresses that it reports in those arcs."""
        report: dict[PeerName, int] = {}
        for arc in self.arcs():
            if any(piece.clip(wanted).size > 0 for piece in arc.ranges):
                report[arc.entry.peer] = report.get(arc.entry.peer, 0) + arc.entry.free
        return report

    def with_entries(self, entries: Iterable[Entry]) -> Ring:
        return replace(self, entries=tuple(entries))

    def divide(self, peers: Iterable[PeerName]) -> Ring:
        """The first ring: halve the range and the sorted peers recursively until each peer has a part."""
        names = tuple(sorted(set(peers)))
        pieces = _halve(self.range, names)
        return replace(self, entries=tuple(pieces), seeds=names)

    def grant(self, given: Range, to: PeerName) -> Ring:
        """Make ``to`` the owner of ``given``, which must lie inside arcs of one owner, the caller.

        Changed entries get a higher version; new tokens start at version 0. The giver keeps the rest of its
        arcs. Free counts are upper bounds that the owners correct later.
        """
        containing = self.entries[self.index_of(given.start)]
        giver = containing.peer
        entries = {entry.token: entry for entry in self.entries}
        if given.start not in entries:  # split the containing arc
            entries[containing.token] = containing.raised()
            entries[given.start] = Entry(given.start, to, version=0, free=given.size)
        for entry in self.entries:
            if entry.token in given:
                entries[entry.token] = replace(entry.raised(), peer=to)
        # The giver keeps the addresses after ``given``, which may need a new entry. Its free count starts at
        # ``self.end``, which is too high for any arc, and ``clamped`` lowers it to the size of the arc.
        if given.end < self.end and given.end not in entries:
            entries[given.end] = Entry(given.end, giver, version=0, free=self.end)
        elif given.end == self.end and self.start not in entries:  # the arc wraps around
            entries[self.start] = Entry(self.start, giver, version=0, free=self.end)
        return self.with_entries(entries[token] for token in sorted(entries)).clamped()

    def transfer(self, source: PeerName, to: PeerName) -> Ring:
        """Give everything of ``source`` to ``to``, with versions above whatever ``source`` may have used."""
        return self.with_entries(
            replace(entry, peer=to).raised(TAKEOVER_STEP) if entry.peer == source else entry
            for entry in self.entries
        )

    def clamped(self) -> Ring:
        """Lower free counts that exceed their arcs, for example after a split."""
        return self.with_entries(
            replace(entry, free=self.distance(index)) if entry.free > self.distance(index) else entry
            for index, entry in enumerate(self.entries)
        )

    def report_free(self, peer: PeerName, count: Callable[[Range], int]) -> Ring:
        """Correct the peer's free counts; changed entries get a higher version.

        ``count`` returns the number of free addresses in a range.
        """
        entries = list(self.entries)
        for arc in self.arcs(peer):
            entries[self.index_of(arc.entry.token)] = _recount(arc, count)
        return self.with_entries(entries)


def _recount(arc: Arc, count: Callable[[Range], int]) -> Entry:
    free = sum(count(piece) for piece in arc.ranges)
    return arc.entry if free == arc.entry.free else replace(arc.entry, free=free).raised()


def _halve(space: Range, names: Sequence[PeerName]) -> Iterator[Entry]:
    if len(names) == 1 or space.size < 2:
        yield Entry(space.start, names[0], version=0, free=space.size)
        return
    half, split = space.size // 2, len(names) // 2
    yield from _halve(Range(space.start, space.start + half), names[:split])
    yield from _halve(Range(space.end - half, space.end), names[split:])
