"""Chooses the transport for the link to one neighbour: the best that works and has not failed recently.

After a failure, a transport is on *trial*: it must work for some time before it is preferred again, and
longer after several failures. So a path that flaps does not interrupt the traffic each time.

On a new link, the best transport gets ``GRACE`` seconds to prove that it works, before frames use another
transport.
"""

import math
from collections.abc import Sequence

from tulle.datapath.transport import Neighbour

TRIAL = 4.0
"""Seconds for which a transport must work after a failure before it is preferred again."""
MAX_TRIAL = 60.0
GRACE = 1.0
"""Seconds for which a new link waits for its best transport. That transport needs about half of this time."""
NEW_LINK_TIMEOUT = 3.0
"""Seconds after which a new link without a working transport is reported. This needs its own timer, because a
transport reports the loss of a path only if the path has worked before.
"""
FAILURE_MEMORY = 60.0
"""Seconds for which a failure affects the length of the trial."""
_FREE_FAILURES = 2
"""How many failures within ``FAILURE_MEMORY`` get the basic ``TRIAL``. Each further failure doubles it."""


class TransportChoice:
    """The choice for one link. Report probe results with ``works`` and ``fails``, and then ask for ``best``.

    ``offered``: the transports that both ends offer, the best first. ``usable``: the offered transports that
    are not already known to be unusable. ``extra_timeout`` extends ``GRACE`` and ``NEW_LINK_TIMEOUT`` on an
    overloaded host, because both hosts must first write their forwarding tables. Times are monotonic seconds.
    """

    def __init__(
        self,
        neighbour: Neighbour,
        offered: Sequence[str],
        usable: Sequence[str],
        now: float,
        extra_timeout: float = 0.0,
    ) -> None:
        self.neighbour = neighbour
        self.offered = tuple(offered)
        self.chosen: str | None = None
        """The transport in use. The caller sets it from ``best``."""
        self.last: str | None = None
        """The last transport in use, even while there is none. The caller sets it too."""
        self.favourite = usable[0] if usable else None
        """The transport for which a new link waits."""
        self._wait_until = now + GRACE + extra_timeout
        # When ``take_doubt`` becomes true. Infinite once it has been true, or a transport has worked.
        self._report_at = now + NEW_LINK_TIMEOUT + extra_timeout
        self._working: dict[str, float] = {}
        """The transports that work, each with the end of its trial. That time may have passed."""
        self._failures: dict[str, list[float]] = {}  # the times of each transport's recent failures

    def works(self, transport: str, now: float) -> None:
        """Frames pass with this transport."""
        recent = sum(1 for failed in self._failures.get(transport, ()) if failed > now - FAILURE_MEMORY)
        trial = min(TRIAL * 2 ** max(0, recent - _FREE_FAILURES), MAX_TRIAL) if recent else 0.0
        if transport in self.offered:
            self._report_at = math.inf
            self._working.setdefault(transport, now + trial)

    def fails(self, transport: str, now: float) -> None:
        """Frames do not pass with this transport any more."""
        self._working.pop(transport, None)
        recent = [failed for failed in self._failures.get(transport, ()) if failed > now - FAILURE_MEMORY]
        self._failures[transport] = [*recent, now]

    def take_doubt(self, now: float) -> bool:
        """Whether to report now that no transport has worked within ``NEW_LINK_TIMEOUT``; True only once."""
        if now < self._report_at:
            return False
        self._report_at = math.inf
        return True

    @property
    def is_cut_off(self) -> bool:
        """Whether no transport works, although the link is past its start: a transport has worked, or
        ``NEW_LINK_TIMEOUT`` was reported."""
        return not self._working and self._report_at == math.inf

    def best(self, now: float) -> str | None:
        """The transport to use; None if none works, or if a new link still waits for its ``favourite``.

        The current transport needs no trial while it works. If all working transports are on trial, the best
        of them is used.
        """
        working = [transport for transport in self.offered if transport in self._working]
        if now < self._wait_until and self.chosen is None and self.favourite not in working:
            return None
        proven = (name for name in working if name == self.chosen or self._working[name] <= now)
        return next(proven, working[0] if working else None)

    def trial(self, transport: str, now: float) -> float | None:
        """Seconds that this transport must still work before it is preferred; None if it is not on trial."""
        until = self._working.get(transport, -math.inf)
        return until - now if until > now and transport != self.chosen else None

    def next_review(self) -> float:
        """When the result of ``best`` or ``take_doubt`` may change without an event."""
        if self.chosen is None:
            # The end of the wait for the ``favourite`` matters only if another transport works.
            return min(self._report_at, self._wait_until if self._working else math.inf)
        review = math.inf  # the first end of a trial among better transports
        for transport in self.offered:
            if transport == self.chosen:
                break
            review = min(review, self._working.get(transport, math.inf))
        return review
