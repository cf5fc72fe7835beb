"""Makes an overloaded daemon handle changes in larger batches, so that overload reduces its work.

Forwarding gossip and computing routes cost about the same for one change as for twenty. So while the daemon
keeps waiting for a CPU, their timers fire less often. Probes and requests are not delayed.
"""

import math

_AVERAGE_SECONDS = 10.0
"""Long enough that the burst of work after a failure does not delay the failover."""
_USUAL_DELAY, _MAX_DELAY = 0.005, 0.1
"""Seconds. The limit keeps one pause of the whole machine from counting as overload."""
_FACTOR = 60
MAX_SECONDS = 1.5


class HoldDown:
    """Times are monotonic seconds."""

    def __init__(self) -> None:
        self._average_delay = 0.0
        self._noted_at = -math.inf

    def note_delay(self, seconds: float, now: float) -> None:
        """The daemon runs this much later than planned."""
        weight = min(now - self._noted_at, 1.0) / _AVERAGE_SECONDS
        self._average_delay += weight * (min(seconds, _MAX_DELAY) - self._average_delay)
        self._noted_at = now

    @property
    def seconds(self) -> float:
        """The minimum time between two batches; 0 on a host with enough CPU time."""
        return min(max(0.0, _FACTOR * (self._average_delay - _USUAL_DELAY)), MAX_SECONDS)
