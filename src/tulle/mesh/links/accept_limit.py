"""Limits the rate of new inbound connections, so that their handshakes cost little CPU time.

Each connection takes a token from one shared bucket of 60. The emptier the bucket, the fewer hosts may use
it:

- The first 20 tokens are for any host.
- The next 20 are only for hosts that connect rarely. So a host that connects often cannot starve the others.
- The last 20 are only for known hosts that connect rarely. So many unknown hosts cannot starve known hosts.
"""

from collections.abc import Callable

from tulle.mesh.token_bucket import TokenBucket

PER_SECOND = 20
BURST = 20
_RESERVED_FOR_RARE = 2 * BURST
"""The last tokens of the shared bucket, which only rare sources get."""
_RESERVED_FOR_KNOWN = BURST
"""The last of those tokens, which only known rare sources get."""

RARE_BURST = 10
RARE_PER_SECOND = 1
"""A source that connects more often than this is not rare."""

_MAX_SOURCES = 512
"""The number of sources whose rate is remembered. By the time that so many others have connected, the oldest
source's bucket is full again, so forgetting it changes nothing."""


class AcceptLimit:
    """The shared token bucket, and the rate of each *source*: an IPv4 address or an IPv6 /64 prefix."""

    def __init__(self) -> None:
        self._all = TokenBucket(_RESERVED_FOR_RARE + BURST, PER_SECOND)
        self._sources: dict[str, TokenBucket] = {}

    def take(self, source: str, is_known: Callable[[], bool], mono: float) -> bool:
        """Whether this source may connect now. If so, it takes a token.

        ``is_known`` returns whether the source is a host of the cluster. ``mono`` is the monotonic time.
        """
        source_bucket = self._sources.get(source) or TokenBucket(RARE_BURST, RARE_PER_SECOND)
        if not self._has_more_than(_RESERVED_FOR_RARE, mono):
            is_rare = source_bucket.ready_at(mono) <= mono  # its own bucket has a token now
            if not is_rare:
                return False
            if not self._has_more_than(0, mono):  # the shared bucket is empty
                return False
            if not self._has_more_than(_RESERVED_FOR_KNOWN, mono) and not is_known():
                return False
        self._all.take(mono)
        source_bucket.take(mono)
        self._sources.pop(source, None)  # move it to the end, so that the first source is the oldest
        self._sources[source] = source_bucket
        if len(self._sources) > _MAX_SOURCES:
            del self._sources[next(iter(self._sources))]
        return True

    def _has_more_than(self, reserved: int, mono: float) -> bool:
        """Whether the shared bucket has a token besides the ``reserved`` tokens."""
        return self._all.ready_at(mono, reserved + 1) <= mono
