"""Makes an overloaded daemon handle changes in larger batches, so that overload reduces its work.

Forwarding gossip and computing routes cost about the same for one change as for twenty. So while the daemon
keeps waiting for a CPU, it does both less often. Probes, requests and failover are not delayed.
"""

import math

MAX_SECONDS = 5.0
_LATE = 0.01
_AVERAGE_SECONDS, _MAX_SAMPLE_SECONDS = 10.0, 2.5
_TOLERATED_SHARE = 0.3
"""The share of the time for which the daemon may run late without a hold-down."""
_FAILOVER_SECONDS, _FAILOVER_INTERVAL = 4.0, 15.0
"""How long a failure suspends the hold-down, and how often: overload can itself cause failures."""


class HoldDown:
    """Times are monotonic seconds."""

    def __init__(self) -> None:
        self._late_share = 0.0
        self._noted_at = self._batch_at = self._suspended_at = -math.inf
        self._failures = 0

    def note_delay(self, seconds: float, now: float) -> None:
        """The daemon runs this much later than planned. A pause of the whole machine counts only briefly."""
        weight = min(now - self._noted_at, _MAX_SAMPLE_SECONDS) / _AVERAGE_SECONDS
        self._late_share += weight * ((seconds > _LATE) - self._late_share)
        self._noted_at = now

    def note_failures(self, total: int, now: float) -> None:
        """So many links have failed in the cluster until now."""
        if total != self._failures and now >= self._suspended_at + _FAILOVER_INTERVAL:
            self._suspended_at = now
        self._failures = total

    def note_batch(self, now: float) -> None:
        self._batch_at = now

    @property
    def seconds(self) -> float:
        """The minimum time between two batches; 0 on a host with enough CPU time."""
        if self._noted_at < self._suspended_at + _FAILOVER_SECONDS:
            return 0.0
        return self.patience

    @property
    def patience(self) -> float:
        """The same during a failover, too: further seconds to wait for other daemons."""
        return MAX_SECONDS * max(0.0, self._late_share - _TOLERATED_SHARE) / (1 - _TOLERATED_SHARE)

    @property
    def until(self) -> float:
        """The earliest time for the next batch."""
        return self._batch_at + seconds if (seconds := self.seconds) else -math.inf
