"""The merge function of the ring CRDT, which resolves every conflict.

A ring entry gives the owner of the range that begins at its *token*. If both rings have an entry for a token,
the winner is the entry with:

1. the higher version,
2. at equal versions the lower peer ID,
3. between copies of one peer's entry the lower free count.

The other ring may have split a range, so each free count is then limited to the size of its range. Tokens are
never removed. So the merge is a join: commutative, associative and idempotent. Peers that received the same
rings agree, in whatever order.

If two owners had the same version of an entry, its token is ``contested``. The winner then raises its version
(``OwnedRanges.merge``), so that even Weave Net peers, which break such ties differently, agree.
"""

from dataclasses import replace
from typing import NamedTuple

from tulle.ipam.required_settings import OTHER_BOOTSTRAP, other_range
from tulle.ipam.ring import MAX_ENTRIES, Entry, Ring


class RingMismatch(Exception):
    """Two rings that can never be merged; the text says why, and what to do."""


class Repaired(NamedTuple):
    """The result of a merge. ``contested``: tokens that two peers claimed with the same version.

    The merge *repairs* such a conflict: it chooses a winner instead of rejecting the other ring.
    """

    ring: Ring
    contested: frozenset[int]


def check_compatible(mine: Ring, theirs: Ring) -> None:
    """Raise RingMismatch if the rings divide different ranges or were made independently.

    A ring's ``seeds`` are the peers of the IPAM bootstrap that created it; empty if they are unknown.
    """
    if mine.range != theirs.range:
        raise RingMismatch(other_range(mine.range, theirs.range))
    if mine.seeds and theirs.seeds and mine.seeds != theirs.seeds:
        raise RingMismatch(OTHER_BOOTSTRAP)


def repairing_merge(mine: Ring, theirs: Ring) -> Repaired:
    """Join two rings by the total order of their entries. Raises RingMismatch."""
    check_compatible(mine, theirs)
    learns_seeds = bool(theirs.seeds) and not mine.seeds
    if theirs.entries == mine.entries and not learns_seeds:
        return Repaired(mine, frozenset())
    entries = {entry.token: entry for entry in mine.entries}
    contested = set()
    for entry in theirs.entries:
        known = entries.get(entry.token)
        if known is None:
            entries[entry.token] = entry
            continue
        if known.version == entry.version and known.peer != entry.peer:
            contested.add(entry.token)
        entries[entry.token] = max(known, entry, key=_rank)
    if len(entries) > MAX_ENTRIES:
        raise RingMismatch(
            f"its ring and ours together have more than {MAX_ENTRIES} pieces; it is not taken in"
        )
    merged = mine.with_entries(entries[token] for token in sorted(entries)).clamped()
    return Repaired(replace(merged, seeds=mine.seeds or theirs.seeds), frozenset(contested))


def _rank(entry: Entry) -> tuple[int, int, int]:
    """The order of the module's docstring: the entry with the highest rank wins."""
    return (entry.version, -entry.peer, -entry.free)
