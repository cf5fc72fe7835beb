"""Decides when to gossip corrected counts of this peer's free addresses.

Each ring entry has a count of its free addresses, which allocations and releases make outdated. The counts
only tell other peers whom to ask for space first, and every correction goes to every peer. So corrections are
rate-limited: the larger the relative error of a count, the sooner it is corrected.
"""

from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring_messages import STATE
from tulle.mesh.channel import Gossip

INTERVAL = 30.0
"""Minimum seconds between corrections. It does not apply if a count is wrongly zero, or should be zero."""
TOLERANCE, SMALL_INTERVAL = 0.25, 600.0
"""A relative error up to ``TOLERANCE`` waits until ``SMALL_INTERVAL`` seconds after the last correction."""


class FreeCounts:
    def __init__(self, owned: OwnedRanges, journal: Journal) -> None:
        self._owned, self._journal = owned, journal
        self.next_correction = 0.0
        self._next_small_correction = 0.0

    def correct_if_due(self, mono: float) -> None:
        """Correct our counts in the ring and gossip it, unless it is too early for an error of this size."""
        error = self._owned.free_count_error()
        is_urgent = error >= 1  # either the reported or the true count is zero
        if not error or (not is_urgent and mono < self.next_correction):
            return
        self.next_correction = mono + INTERVAL
        if error <= TOLERANCE and mono < self._next_small_correction:
            return
        self._next_small_correction = mono + SMALL_INTERVAL
        before = self._owned.ring
        self._owned.report_free()
        if self._owned.ring is not before:
            self._journal.send(Gossip(STATE))
