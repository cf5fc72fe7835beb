"""Free and used addresses in the ranges that this peer owns.

An address is free if it is owned and not in use. Ownership and use are tracked separately, because this peer
can lose a range and get it back while addresses in it stay in use. The used addresses are kept sorted, so one
binary search skips a whole run of adjacent addresses.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from operator import attrgetter

from tulle.ipam.ring import Range

_start, _size = attrgetter("start"), attrgetter("size")


class Space:
    """Finds free addresses, and chooses which of them to give to other peers."""

    def __init__(self) -> None:
        self._owned: list[Range] = []
        self._used: list[int] = []

    def set_owned(self, ranges: Iterable[Range]) -> tuple[list[Range], list[Range]]:
        """Set the owned ranges (ascending, not adjacent). Returns the ranges gained and lost."""
        before, self._owned = self._owned, list(ranges)
        return subtract(self._owned, before), subtract(before, self._owned)

    def owns(self, address: int) -> bool:
        index = bisect_right(self._owned, address, key=_start) - 1
        return index >= 0 and address < self._owned[index].end

    def is_used(self, address: int) -> bool:
        index = bisect_left(self._used, address)
        return index < len(self._used) and self._used[index] == address

    def used_in(self, within: Range) -> list[int]:
        """Addresses in use in this range, ascending."""
        return self._used[bisect_left(self._used, within.start) : bisect_left(self._used, within.end)]

    def use(self, address: int) -> None:
        """Mark an address, owned or not, as in use."""
        if not self.is_used(address):
            insort(self._used, address)

    def release(self, address: int) -> None:
        """The address is no longer in use; it becomes free if it is owned."""
        if self.is_used(address):
            del self._used[bisect_left(self._used, address)]

    def set_used(self, address: int, is_used: bool) -> None:
        if is_used:
            self.use(address)
        else:
            self.release(address)

    def first_free(self, within: Range) -> int | None:
        """The lowest free address of the range."""
        return next((run.start for run in self.free_runs(within)), None)

    def free_in(self, within: Range) -> int:
        """The number of free addresses in the range."""
        return sum(piece.size - len(self.used_in(piece)) for piece in self._owned_in(within))

    def free_runs(self, within: Range) -> Iterator[Range]:
        """Runs of free addresses in the range, ascending, clipped to it."""
        used = self._used
        for piece in self._owned_in(within):
            start, at = piece.start, bisect_left(used, piece.start)
            while at < len(used) and used[at] < piece.end:
                if start < used[at]:
                    yield Range(start, used[at])
                # Skip a run of consecutive used addresses: within it, address minus list index is constant.
                # For example, 7, 8, 9, 12 at the indexes 0 to 3 give 7, 7, 7, 9.
                offset = used[at] - at
                at = bisect_right(range(len(used)), offset, lo=at, key=lambda index: used[index] - index)
                start = used[at - 1] + 1
            if start < piece.end:
                yield Range(start, piece.end)

    def donation(self, within: Range) -> Range | None:
        """The range to give to a peer that asks for space in this range; None if nothing is free there.

        It is the largest free block that is aligned like a subnet. If that block has more than half of the
        free addresses, only its upper half is given, so that this peer keeps some.
        """
        best: Range | None = None
        total = 0
        for run in self.free_runs(within):
            total += run.size
            block = max(aligned_blocks(run), key=_size)
            if best is None or block.size >= best.size:
                best = block
        if best is not None and 2 * best.size > total:
            return Range(best.end - (best.size + 1) // 2, best.end)
        return best

    def _owned_in(self, within: Range) -> Iterator[Range]:
        """The owned ranges in this range, clipped to it."""
        index = max(bisect_right(self._owned, within.start, key=_start) - 1, 0)
        for position in range(index, len(self._owned)):
            if self._owned[position].start >= within.end:
                return
            piece = self._owned[position].clip(within)
            if piece.size > 0:
                yield piece


def aligned_blocks(run: Range) -> Iterator[Range]:
    """Cut a run into the fewest blocks whose size is a power of two that divides their start."""
    start = run.start
    while start < run.end:
        alignment = (start & -start) if start else (1 << 32)  # the lowest set bit
        largest_fitting = 1 << ((run.end - start).bit_length() - 1)  # a power of two
        size = min(alignment, largest_fitting)
        yield Range(start, start + size)
        start += size


def subtract(ranges: Iterable[Range], taken: Iterable[Range]) -> list[Range]:
    """The parts of ``ranges`` that are not in ``taken``; both ascending and disjoint."""
    rest: list[Range] = []
    holes = list(taken)
    for piece in ranges:
        start = piece.start
        first = max(bisect_right(holes, piece.start, key=_start) - 1, 0)
        for position in range(first, len(holes)):
            hole = holes[position]
            if hole.start >= piece.end:
                break
            if hole.start > start:
                rest.append(Range(start, hole.start))
            start = max(start, hole.end)
        if start < piece.end:
            rest.append(Range(start, piece.end))
    return rest
