"""Chooses the small blocks of addresses that permanent hosts lend to ephemeral hosts.

An ephemeral host never changes the ring: it gives no space away and reports no free counts. So when it is
gone and a permanent host takes its blocks back, their versions of the ring cannot conflict.

Each new block adds entries to the ring, and entries are never removed. But a block that was taken back is
lent again with the same entries. So the ring grows only with the number of ephemeral hosts that exist at one
time.
"""

from collections.abc import Iterable
from typing import NamedTuple

from tulle.ipam.ring import Range
from tulle.mesh.peername import PeerName

MAX_BLOCK = 8
"""The number of addresses in a block, if the subnet is large enough."""
MIN_BLOCKS = 128
"""In smaller subnets, the block size is halved until the subnet has this many blocks, down to one address."""


class EphemeralPeers(NamedTuple):
    """The cluster's ephemeral hosts: all ``known`` ones, and the ``active`` ones, which may get blocks.

    ``coordinator``: the permanent host that reclaims all blocks, and is therefore asked first for one.
    """

    known: frozenset[PeerName] = frozenset()
    active: frozenset[PeerName] = frozenset()
    coordinator: PeerName | None = None


def first_block(free_runs: Iterable[Range], wanted: Range) -> Range | None:
    """The lowest block that fits into one of the ``free_runs``, which are ranges of free addresses.

    The size of the subnet ``wanted`` decides the size of the block. A block begins at a multiple of its size,
    so that it has the same ring entries each time it is lent.
    """
    size = MAX_BLOCK
    while size > 1 and size * MIN_BLOCKS > wanted.size:
        size //= 2
    for run in free_runs:
        start = -(-run.start // size) * size  # rounded up
        if start + size <= run.end:
            return Range(start, start + size)
    return None
