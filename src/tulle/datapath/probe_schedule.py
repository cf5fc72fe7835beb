"""When the paths of one host are probed. Times are monotonic seconds.

Regular probes leave together, because waking up costs more than a probe. Probes of failed paths share one
budget, so an outage or an overload causes the same work in a cluster of any size.
"""

import math

from tulle.mesh.peername import PeerName
from tulle.mesh.token_bucket import TokenBucket

INTERVAL = 1.0
"""Seconds between probes of a path that is in use or monitored."""
IDLE_INTERVAL = 20.0
"""The same for other paths. Stateful firewalls keep a UDP flow for 30 s or longer."""
NAT_INTERVAL = 5.0
"""The same through NAT, where a lost mapping cannot be opened again from outside."""
LONG_FAILURE = 60.0
"""Seconds after which a failed path is unlikely to recover soon."""

RETRIES_PER_SECOND = 12.0
_BURST_SECONDS = 3.0
_MAX_DELAY, _DELAY_HALF_LIFE = 0.5, 3.0
_HARMLESS_DELAY = 0.075
"""Seconds. The shortest timeout of a probe has room for four such delays."""


class ProbeSchedule:
    """Shared by all transports of a host."""

    def __init__(self, host: PeerName | None = None) -> None:
        self._phase = (host or 0) * 617 % 1000 / 1000 * INTERVAL
        """Differs between hosts, so that the monitors of a host take turns."""
        self._spent_until = -math.inf
        self._extra_probes = TokenBucket(_BURST_SECONDS * RETRIES_PER_SECOND, RETRIES_PER_SECOND)
        self.own_delay = 0.0
        """How late this daemon has recently run. An overloaded host must not blame its peers."""
        self._delay_noted_at = -math.inf
        self.patience = 0.0
        """Further seconds for the replies of daemons, while this host is overloaded (``node.hold_down``)."""

    def note_delay(self, seconds: float, now: float) -> None:
        """The daemon runs this much later than planned."""
        decay = 0.5 ** ((now - self._delay_noted_at) / _DELAY_HALF_LIFE)
        self.own_delay, self._delay_noted_at = max(self.own_delay * decay, min(seconds, _MAX_DELAY)), now

    @property
    def extra_timeout(self) -> float:
        """Further seconds for a probe that daemons send, receive, answer and read. Kernels need none."""
        return self.patience + 4 * max(0.0, self.own_delay - _HARMLESS_DELAY)

    def next_round(self, earliest: float) -> float:
        """The first time for regular probes from ``earliest`` on."""
        return math.ceil((earliest - self._phase) / INTERVAL) * INTERVAL + self._phase

    def reserve_retry(self, earliest: float, now: float) -> float:
        """The time for a probe of a failed path: ``earliest``, or later if the budget is spent."""
        free_at = max(self._spent_until, now - _BURST_SECONDS) + 1 / RETRIES_PER_SECOND
        self._spent_until = min(free_at, now + IDLE_INTERVAL)
        return max(earliest, self._spent_until)

    def take_retry(self, now: float) -> bool:
        """Whether a new or lossy path may repeat a probe now. Failed paths cannot use up this share."""
        return self._extra_probes.take(now)
