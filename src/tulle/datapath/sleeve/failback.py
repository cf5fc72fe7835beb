"""Decides when a sleeve path that has failed over to another address of its peer returns to the preferred
address. Times are monotonic seconds.

While the path uses another address, a *trial probe* to the preferred address accompanies some regular probes.
The path returns once every trial probe has got a reply for ``STABLE_FOR`` seconds.
"""

import math

from tulle.datapath.probe_schedule import INTERVAL

RETRY = 5.0
"""Minimum seconds between trial probes while the address does not reply."""
STABLE_FOR = 10.0
"""Seconds for which every trial probe must get a reply, so that a lossy underlay causes no flapping."""


class Failback:
    """The trial probes since the path last changed its address."""

    def __init__(self) -> None:
        self._probed_at = self._replied_at = -math.inf
        self._works_since = math.inf  # the first reply since the last unanswered trial probe

    @property
    def is_stable(self) -> bool:
        """Whether the preferred address has replied for long enough."""
        return self._replied_at - self._works_since >= STABLE_FOR

    def take_probe(self, now: float) -> bool:
        """Whether to send a trial probe with the regular probe that leaves now."""
        has_replied = self._replied_at >= self._probed_at
        if now - self._probed_at < (INTERVAL / 2 if has_replied else RETRY):
            return False
        if not has_replied:
            self._works_since = math.inf
        self._probed_at = now
        return True

    def replied(self, now: float) -> None:
        """The preferred address has replied to a trial probe."""
        self._replied_at = now
        self._works_since = min(self._works_since, now)
