"""Measures packet loss, and limits how many datagrams are encrypted together.

Datagrams that are encrypted as a group cost less CPU time, but one lost datagram loses the whole group. So
the groups become smaller as the loss increases. Loss is computed from the receiver's counters, and only from
samples that are large enough.
"""

_SAMPLE = 400
"""Number of datagrams that make a sample, however short the time."""
_SMALL_SAMPLE = 20
"""Datagrams that are a sample after ``_LONG_SAMPLE`` seconds."""
_LONG_SAMPLE = 10.0
_MIN_LOST = 3
"""Minimum number of lost datagrams that is significant."""
_SMOOTHING = 0.5

_LEVELS = ((0.001, 0), (0.007, 16), (0.02, 8), (1.0, 4))
"""The size of groups up to each loss rate; 0: no limit."""


class LossMeter:
    """The loss in one direction. Times are monotonic seconds."""

    def __init__(self, now: float) -> None:
        self.loss: float | None = None
        """The share of lost datagrams; None until there was a sample."""
        self.group = 0
        self._sample_start = now
        self._received = 0
        self._expected = 0
        self._oversized = 0
        self._surplus = 0
        """Credit for the next sample: reordered datagrams, and oversized probes that the other end's counters
        did not show yet."""

    def report(self, received: int, expected: int, oversized: int, now: float) -> bool:
        """Evaluate the other end's counters since the path was opened. Returns whether ``group`` has changed.

        ``oversized``: probes that were lost because they were deliberately too large.
        """
        sent, came = expected - self._expected, received - self._received
        if sent < 0 or came < 0:
            self._start_sample(received, expected, oversized, now)
            return False
        if sent < _SAMPLE and (sent < _SMALL_SAMPLE or now - self._sample_start < _LONG_SAMPLE):
            return False
        new_oversized = oversized - self._oversized
        missing = sent - came - new_oversized - self._surplus
        max_surplus = _MIN_LOST + max(0, new_oversized)
        lost, self._surplus = max(0, missing), min(max(0, -missing), max_surplus)
        self._start_sample(received, expected, oversized, now)
        share = min(1.0, lost / sent)
        self.loss = share if self.loss is None else self.loss + (share - self.loss) * _SMOOTHING
        return self._choose(share, lost)

    def _start_sample(self, received: int, expected: int, oversized: int, now: float) -> None:
        self._sample_start = now
        self._received, self._expected, self._oversized = received, expected, oversized

    def _choose(self, share: float, lost: int) -> bool:
        """Reduce groups immediately, but increase them only when the loss is well below the limit."""
        assert self.loss is not None
        before = self.group
        if lost >= _MIN_LOST:
            self.group = _smaller(self.group, _group(share))
        allowed = _group(min(1.0, self.loss * 2))
        if _smaller(allowed, self.group) != allowed:
            self.group = allowed
        return self.group != before


def _group(share: float) -> int:
    return next(group for border, group in _LEVELS if share <= border)


def _smaller(first: int, other: int) -> int:
    return min(first or 1 << 30, other or 1 << 30) if first or other else 0
