"""Delays allocation after a restart, until a peer has confirmed the stored ranges.

While this host did not run, other peers may have taken over its ranges. The first peer that connects sends
the current ring. If no peer connects in time, because of a partition or because this is the only host, the
stored ranges are used.
"""

import math

from tulle.instant import Instant

GRACE = 3.0
"""Seconds to wait for the first peer: enough for a connection and an exchange of states."""


class StartupGrace:
    """The wait after a restart. It begins with the first ``is_over`` after ``require``, and lasts ``GRACE``
    seconds or until ``end``.
    """

    def __init__(self) -> None:
        self._required = False
        self._until: float | None = None

    def require(self) -> None:
        """Make allocations wait: the ring was restored from disk, and other peers own parts of it."""
        self._required = True

    def end(self) -> None:
        """Stop waiting, because a peer has sent its ring."""
        self._required = False

    def is_over(self, now: Instant) -> bool:
        """Whether addresses may be allocated. The first call starts the timer."""
        if self._required:
            if self._until is None:
                self._until = now.mono + GRACE
            self._required = now.mono < self._until
        return not self._required

    @property
    def deadline(self) -> float:
        """When the wait ends; infinite if the timer is not running."""
        return self._until if self._required and self._until is not None else math.inf
