"""The one estimate of this daemon's overload, from how long its ticks wait for a CPU.

Overload must reduce work. Forwarding gossip and computing routes cost about the same for one change as for
twenty, so a late daemon handles changes in batches. A timeout causes a handshake and a transfer of the whole
state, so it also waits longer for other daemons. Both grow in proportion to the delay, and with the cluster,
in which each change costs more. Probes that kernels answer are not affected.
"""

import math

MAX_SECONDS = 5.0
"""The limit of ``extra_timeout``."""
OVERLOADED_SECONDS = 1.0
"""The ``extra_timeout`` from which ``status`` reports an overload."""

_HARMLESS_DELAY = 0.01
_AVERAGE_SECONDS, _MAX_WEIGHT = 5.0, 0.25
_GAIN, _GAIN_PER_HOST = 5.0, 0.5
_MAX_PEAK, _PEAK_HALF_LIFE = 0.5, 3.0
_HARMLESS_PEAK = 0.075
"""The shortest timeout of a probe has room for four such delays."""
_MESSAGES_IN_A_ROW = 5
"""About as many as a handshake has, or as gossip needs to cross a partial mesh."""
_FAILOVER_SECONDS, _FAILOVER_INTERVAL = 4.0, 15.0
"""How long a failure suspends the batching, and how often: overload can itself cause failures."""


class Load:
    """Shared by all parts of a node. Times are monotonic seconds."""

    def __init__(self) -> None:
        self.average_delay = 0.0
        self.extra_timeout = 0.0
        """Further seconds for each message of another daemon."""
        self._peak_delay = 0.0
        self._sampled_at = self._suspended_at = -math.inf
        self._failures = 0

    def sample(self, delay: float, hosts: int, now: float) -> None:
        """A tick runs ``delay`` seconds later than planned, in a cluster of so many ``hosts``."""
        elapsed, self._sampled_at = now - self._sampled_at, now
        self._peak_delay = max(self._peak_delay * 0.5 ** (elapsed / _PEAK_HALF_LIFE), min(delay, _MAX_PEAK))
        # One sample at most doubles the average, because a pause of the whole machine is no overload.
        plausible = min(delay, max(self.average_delay, _HARMLESS_DELAY) / _MAX_WEIGHT)
        self.average_delay += min(elapsed / _AVERAGE_SECONDS, _MAX_WEIGHT) * (plausible - self.average_delay)
        excess = max(0.0, self.average_delay - _HARMLESS_DELAY)
        self.extra_timeout = min(excess * (_GAIN + _GAIN_PER_HOST * hosts), MAX_SECONDS)

    def note_failures(self, total: int, now: float) -> None:
        """So many links have failed in the cluster until now."""
        if total != self._failures and now >= self._suspended_at + _FAILOVER_INTERVAL:
            self._suspended_at = now
        self._failures = total

    @property
    def is_overloaded(self) -> bool:
        return self.extra_timeout >= OVERLOADED_SECONDS

    @property
    def batch_interval(self) -> float:
        """The minimum time between two batches of changes; 0 during a failover."""
        is_suspended = self._sampled_at < self._suspended_at + _FAILOVER_SECONDS
        return 0.0 if is_suspended else self.extra_timeout

    @property
    def extra_exchange_timeout(self) -> float:
        """Further seconds for a handshake, a request, or a change that crosses the cluster."""
        return _MESSAGES_IN_A_ROW * self.extra_timeout

    @property
    def extra_probe_timeout(self) -> float:
        """Further seconds for a probe that daemons send, receive, answer and read. One late tick counts."""
        return self.extra_timeout + 4 * max(0.0, self._peak_delay - _HARMLESS_PEAK)
