"""Decides when this host probes its tunnels to other hosts. Times are monotonic seconds.

Regular probes leave together, in *rounds*, because waking up costs more than a probe. Retries are rationed,
so an outage or an overload causes the same work in a cluster of any size. There are two budgets:

- ``reserve_retry`` is for paths that have failed. It postpones a probe to the next free time slot.
- ``take_retry`` is for paths that are new, lossy or just lost. It allows or refuses an immediate probe.
"""

import math

from tulle.mesh.load import Load
from tulle.mesh.peername import PeerName
from tulle.mesh.token_bucket import TokenBucket

INTERVAL = 1.0
"""Seconds between probes of a path that is in use or monitored."""
IDLE_INTERVAL = 20.0
"""Seconds between probes of all other paths, which are *idle*. Stateful firewalls keep a UDP flow for 30 s or
longer."""
NAT_INTERVAL = 5.0
"""Seconds between probes of an idle path through NAT, where a lost mapping cannot be opened again from
outside."""
LONG_FAILURE = 60.0
"""Seconds after which a failed path is unlikely to recover soon."""

RETRIES_PER_SECOND = 12.0  # the rate of each budget, for all paths together
_BURST_SECONDS = 3.0  # an unused budget accumulates for this long


class ProbeSchedule:
    """Aligns regular probes to common rounds, and rations the retries. All transports of a host share it."""

    def __init__(self, host: PeerName | None = None) -> None:
        thousandths = ((host or 0) * 617) % 1000  # the factor puts consecutive peer IDs far apart
        self._phase = thousandths / 1000 * INTERVAL
        """The offset of this host's rounds, scattered by peer ID, so that hosts do not probe in step."""
        self._last_reserved = -math.inf  # the last time slot that ``reserve_retry`` has given out
        # The budget of ``take_retry``.
        self._extra_probes = TokenBucket(_BURST_SECONDS * RETRIES_PER_SECOND, RETRIES_PER_SECOND)
        self.load = Load()
        """How overloaded this host is, so that it does not blame peers for its own delays. The node replaces
        this default with its estimate."""

    def next_round(self, earliest: float) -> float:
        """The first time for regular probes from ``earliest`` on."""
        return math.ceil((earliest - self._phase) / INTERVAL) * INTERVAL + self._phase

    def reserve_retry(self, earliest: float, now: float) -> float:
        """The time for a probe of a failed path: ``earliest``, or later if the budget is spent."""
        # The unused slots of the last ``_BURST_SECONDS`` are still available, which allows a burst.
        next_slot = max(self._last_reserved, now - _BURST_SECONDS) + 1 / RETRIES_PER_SECOND
        self._last_reserved = min(next_slot, now + IDLE_INTERVAL)  # never later than an idle path's probe
        return max(earliest, self._last_reserved)

    def take_retry(self, now: float) -> bool:
        """Whether a new, lossy or just lost path may repeat a probe now.

        This budget is separate from the budget of ``reserve_retry``, so failed paths cannot use it up.
        """
        return self._extra_probes.take(now)
