"""Decides when to gossip corrected counts of this peer's free addresses.

The counts only tell others whom to ask first, and every correction goes to every peer. So the larger their
relative error, the sooner they are corrected.
"""

from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring_messages import STATE
from tulle.mesh.channel import Gossip

INTERVAL = 30.0
"""Seconds between corrections, unless a count is wrongly zero or wrongly not zero."""
TOLERANCE, SMALL_INTERVAL = 0.25, 600.0
"""A relative error that is small, and the seconds between corrections of such errors."""


class FreeCounts:
    def __init__(self, owned: OwnedRanges, journal: Journal) -> None:
        self._owned, self._journal = owned, journal
        self.next_correction = 0.0
        self._next_small_correction = 0.0

    def correct_if_due(self, mono: float) -> None:
        error = self._owned.free_count_error()
        is_urgent = error >= 1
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
