"""Estimates how overloaded this daemon is, from how long its ticks wait for a CPU.

All parts of a node use this one estimate, so that an overloaded daemon does less work instead of more:

- It handles changes in batches. Forwarding gossip and computing routes cost about the same for one change as
  for twenty.
- It waits longer for other daemons. A timeout would cause a new handshake and a transfer of the whole state.

The batching interval and the extra waiting time grow in proportion to the delay. They also grow with the
number of hosts, because each change costs more in a larger cluster. Probes that kernels answer get no extra
time.
"""

import math

MAX_SECONDS = 5.0
"""The limit of ``extra_timeout``. A higher limit tolerates slower hosts, but delays changes for longer, and
notices a hung daemon later."""
OVERLOADED_SECONDS = 1.0
"""The ``extra_timeout`` from which ``status`` reports an overload."""

_HARMLESS_DELAY = 0.01
"""Seconds of average delay that have no effect. With less, ordinary scheduling jitter would cause batching;
with more, the reaction to an overload would begin later."""
_AVERAGE_SECONDS, _MAX_WEIGHT = 5.0, 0.25
"""The time constant of the average delay, and the largest weight of one sample in it. A longer time or a
smaller weight ignores more short bursts, but follows the start and the end of an overload later."""
_GAIN, _GAIN_PER_HOST = 5.0, 0.5
"""Seconds of ``extra_timeout`` for each second of average delay above ``_HARMLESS_DELAY``: a base, and a
further amount for each host. An excess of 0.1 s gives 1 s with 10 hosts, and 3 s with 50. Higher gains shed
more work, and spread changes more slowly."""
_MAX_PEAK, _PEAK_HALF_LIFE = 0.5, 3.0
"""The cap on ``_peak_delay``, and the seconds in which that peak halves. Higher values avoid more false
failures after a stall, but detect real ones later: a stall adds at most 1.7 s to a probe."""
_HARMLESS_PEAK = 0.075
"""A single delay of up to this many seconds does not extend the timeout of probes: their shortest timeout
already has room for four such delays."""
_MESSAGES_IN_A_ROW = 5
"""The consecutive messages of an exchange: about as many as a handshake has, or as gossip needs to cross a
partial mesh."""
_FAILOVER_SECONDS, _FAILOVER_INTERVAL = 4.0, 15.0
"""Seconds for which a link failure suspends the batching, so that failover stays fast, and the minimum
seconds between two such suspensions. More frequent suspensions would feed the overload, which itself causes
failures."""


class Load:
    """Turns the measured delays of ticks into longer timeouts and a batching interval, which are 0 on a host
    that keeps up. All parts of a node share one instance. Times are monotonic seconds.
    """

    def __init__(self) -> None:
        self.average_delay = 0.0
        self.extra_timeout = 0.0
        """Seconds to add to a timeout for each message that another daemon must send."""
        self._peak_delay = 0.0  # the longest recent single delay, which decays over time
        self._sampled_at = -math.inf  # the time of the last ``sample``
        self._suspended_at = -math.inf  # when a link failure last suspended the batching
        self._failures = 0  # the last total that ``note_failures`` got

    def sample(self, delay: float, hosts: int, now: float) -> None:
        """Record that a tick runs ``delay`` seconds late. ``hosts`` is the size of the cluster."""
        elapsed, self._sampled_at = now - self._sampled_at, now
        decayed_peak = self._peak_delay * 0.5 ** (elapsed / _PEAK_HALF_LIFE)
        self._peak_delay = max(decayed_peak, min(delay, _MAX_PEAK))
        # A single pause of the whole machine is not an overload. So cap the delay: even with the largest
        # weight, it then adds no more than the present average, or ``_HARMLESS_DELAY`` if that is more.
        plausible = min(delay, max(self.average_delay, _HARMLESS_DELAY) / _MAX_WEIGHT)
        weight = min(elapsed / _AVERAGE_SECONDS, _MAX_WEIGHT)
        self.average_delay += weight * (plausible - self.average_delay)
        excess = max(0.0, self.average_delay - _HARMLESS_DELAY)
        self.extra_timeout = min(excess * (_GAIN + _GAIN_PER_HOST * hosts), MAX_SECONDS)

    def note_failures(self, total: int, now: float) -> None:
        """Suspend the batching if the ``total`` of failed links in the cluster has changed."""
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
        """Seconds to add to the timeout of a handshake, a request, or a change that crosses the cluster."""
        return _MESSAGES_IN_A_ROW * self.extra_timeout

    @property
    def extra_probe_timeout(self) -> float:
        """Seconds to add to the timeout of a probe that daemons handle instead of kernels.

        Such a probe can be delayed four times: when it is sent, received, answered and read. So this includes
        four times the recent peak delay, even if the average is low.
        """
        return self.extra_timeout + 4 * max(0.0, self._peak_delay - _HARMLESS_PEAK)
