"""Computes when to retry a connection: exponential backoff with random jitter."""

from random import Random

FIRST_SECONDS = 2.0
FACTOR = 1.5
MAX_SECONDS = 30.0
"""The longest interval. It bounds the time that two hosts take to reconnect after the underlay between them
has recovered."""
FAST_SECONDS = 0.25


class Backoff:
    """The retry intervals of one target.

    After a *fast* failure (the connection was refused immediately) the first retries follow after 0.25, 0.5
    and 1 s, so that hosts that start at the same time connect quickly. After that, and after slow failures,
    the interval is 2 s and grows by half each time, up to ``max_seconds``. Jitter multiplies each interval by
    0.5 to 1.5.
    """

    def __init__(self, max_seconds: float = MAX_SECONDS) -> None:
        self._max_seconds = max_seconds
        self.reset()

    def reset(self) -> None:
        """Start again with the shortest interval."""
        self._interval = FIRST_SECONDS
        self._fast_interval = FAST_SECONDS

    def wait(self, rng: Random, fast: bool) -> float:
        """Seconds until the next attempt, after a failed one."""
        if fast and self._fast_interval < FIRST_SECONDS:
            interval = self._fast_interval
            self._fast_interval *= 2
        else:
            interval = self._interval
            self._interval = min(interval * FACTOR, self._max_seconds)
        return interval * (0.5 + rng.random())
