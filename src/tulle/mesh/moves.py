"""Decides which of two machines with the same peer ID is the host, and which is a copy.

If a host's state directory starts on another machine, that is a *move*. The new machine may be a clone, a
restored backup, or the host with new hardware. Each handshake carries the counts of moves, and the machine
with the lower ``rank`` is the copy:

1. A move is *pending* at first, which lowers the rank. So the new machine loses against the original.
2. The move is *completed* once a link of the new machine has lasted long enough, which shows that the
   original is gone. That raises the rank. The new machine has the current data by now, so the original loses
   if it boots again.

A third host, the *witness*, usually tells the loser, and a compromised witness could lie. So each machine
that has moved sends a *move proof*: its count of completed moves, signed with the host key, which only the
two machines have. The mesh passes the winner's proof on to the loser, whose daemon verifies it.
"""

from typing import NamedTuple

PROBATION = 3600.0
"""Seconds for which a link must last to complete a move. That is longer than an original machine is switched
off while its disk is copied."""
UNWITNESSED_PROBATION = 7 * 86_400.0
"""Replaces ``PROBATION`` if the other end of the link has a pending move too. Both machines may then belong
to a copy of a whole cluster that runs in a test network."""


class Moves(NamedTuple):
    """How often a host's state has moved. Of two machines, the one with the lower ``rank`` is the copy."""

    pending: int = 0
    completed: int = 0

    @property
    def rank(self) -> int:
        return self.completed - self.pending

    def overruling(self) -> Moves:
        """The moves that a machine stores when it is stopped as a clone.

        They apply only if a user starts the machine again, and so declares it to be the host. It must then
        outrank the other machine, even if that machine has completed a move.
        """
        return Moves(completed=self.completed + 2)

    def after(self, seconds: float, other_end: Moves) -> Moves:
        """The moves after a link has been up for ``seconds``. Both ends of the link compute the same
        result."""
        if self.pending and seconds >= (UNWITNESSED_PROBATION if other_end.pending else PROBATION):
            return Moves(completed=self.completed + 1)
        return self
