"""Chooses the small blocks of addresses that permanent hosts lend to ephemeral hosts.

An ephemeral host never changes the ring: it gives no space away and reports no free counts. So its entries
cannot conflict with the reclaiming host's entries. Ring tokens are never removed, but reclaimed blocks are
given out again, so the ring grows only with the number of ephemeral hosts that exist at one time.
"""

from collections.abc import Iterable
from typing import NamedTuple

from tulle.ipam.ring import Range
from tulle.mesh.peername import PeerName

MAX_BLOCK = 8
MIN_BLOCKS = 128
"""A subnet has at least this many blocks; in a small subnet, a block is one address."""


class EphemeralPeers(NamedTuple):
    """The cluster's ephemeral hosts: all ``known`` ones, and the ``active`` ones, which may get blocks.

    ``coordinator``: the permanent host that reclaims all blocks, and is therefore asked first for one.
    """

    known: frozenset[PeerName] = frozenset()
    active: frozenset[PeerName] = frozenset()
    coordinator: PeerName | None = None


def first_block(free_runs: Iterable[Range], wanted: Range) -> Range | None:
    """The lowest free block for a request in the subnet ``wanted``, aligned so that it has the same tokens
    each time.
    """
    size = MAX_BLOCK
    while size > 1 and size * MIN_BLOCKS > wanted.size:
        size //= 2
    for run in free_runs:
        start = -(-run.start // size) * size
        if start + size <= run.end:
            return Range(start, start + size)
    return None
