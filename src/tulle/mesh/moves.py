"""Decides which of two machines with the same peer ID is the host, and which is a copy.

A state that starts on another machine may be a clone, a restored backup, or a host with new hardware. Such a
*move* is pending at first, and the machine loses against the machine that it was copied from. The move is
complete once a link has lasted long enough, which shows that the previous machine is gone. From then on the
new machine has the current data, so the previous machine loses if it boots again.
"""

from typing import NamedTuple

PROBATION = 3600.0
"""Seconds for which a link must last. Longer than an original is off while its disk is copied."""
UNWITNESSED_PROBATION = 7 * 86_400.0
"""The same if the other end has a pending move too: a copy of a whole cluster may run in a test network."""


class Moves(NamedTuple):
    """How often a host's state has moved. Of two machines, the one with the lower ``rank`` is the copy."""

    pending: int = 0
    completed: int = 0

    @property
    def rank(self) -> int:
        return self.completed - self.pending

    def overruling(self) -> Moves:
        """The moves of a loser that a user starts again. They outrank a winner that has completed a move."""
        return Moves(completed=self.completed + 2)

    def after(self, seconds: float, other_end: Moves) -> Moves:
        """The moves once a link has been up for so long. Both of its ends compute the same."""
        if self.pending and seconds >= (UNWITNESSED_PROBATION if other_end.pending else PROBATION):
            return Moves(completed=self.completed + 1)
        return self
