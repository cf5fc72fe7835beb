"""A token bucket: allows bursts and limits the average rate."""

from collections.abc import Hashable
from functools import partial

_ROUNDING = 1e-6
"""Tolerance for floating-point errors."""


class TokenBucket:
    """At most ``capacity`` tokens, refilled at ``per_second``.

    ``take`` asks for permission. ``spend`` records costs that cannot be refused, so the level may become
    negative. ``mono`` is the current monotonic time in seconds.
    """

    def __init__(self, capacity: float, per_second: float) -> None:
        self._capacity = capacity
        self._rate = per_second
        self._level = capacity
        self._seen = float("-inf")  # the time of the last refill

    def take(self, mono: float) -> bool:
        """Take one token; False if there is none."""
        self._refill(mono)
        if self._level < 1 - _ROUNDING:
            return False
        self._level -= 1
        return True

    def spend(self, mono: float, amount: float) -> None:
        """Subtract ``amount`` tokens, even if there are fewer."""
        self._refill(mono)
        self._level -= amount

    def ready_at(self, mono: float, amount: float = 1) -> float:
        """When there will be ``amount`` tokens; ``mono`` if there are enough now."""
        self._refill(mono)
        missing = amount - self._level
        return mono if missing <= _ROUNDING else mono + missing / self._rate

    def _refill(self, mono: float) -> None:
        if mono > self._seen:
            gained = (mono - self._seen) * self._rate
            self._level = min(self._capacity, self._level + gained)
            self._seen = mono


class TokenBuckets:
    """A token bucket for each source, for the ``max_buckets`` sources that were used last."""

    def __init__(self, capacity: float, per_second: float, max_buckets: int = 1024) -> None:
        self._new = partial(TokenBucket, capacity, per_second)
        self._max_buckets = max_buckets
        self._buckets: dict[Hashable, TokenBucket] = {}

    def of(self, source: Hashable) -> TokenBucket:
        """The bucket of this source. A new source gets a full bucket, and may evict the least recently
        used."""
        bucket = self._buckets[source] = self._buckets.pop(source, self._new())
        if len(self._buckets) > self._max_buckets:
            del self._buckets[next(iter(self._buckets))]
        return bucket
