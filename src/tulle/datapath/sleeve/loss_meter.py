"""Measures packet loss on a sleeve path, and limits how many datagrams are encrypted together.

Datagrams that are encrypted as a *group* cost less CPU time, but one lost datagram loses the whole group. So
the groups become smaller as the loss increases. A slow path that has lost a few datagrams recently sends them
singly, because it has the CPU time for that.

The replies to our probes carry the other end's counters: how many of our datagrams it has ``expected``, and
how many it has ``received``. A *sample* is the growth of these counters over some time. It is evaluated only
when it has enough datagrams. Probes that may be too large, or go to another address, are *excused*: their
loss says nothing about the path.
"""

import math

_SAMPLE = 400
"""This many datagrams complete a sample, however short its time."""
_SMALL_SAMPLE = 20
"""This many datagrams complete a sample that has lasted ``_LONG_SAMPLE`` seconds."""
_LONG_SAMPLE = 10.0
_MIN_LOST = 3
"""Minimum number of lost datagrams that is significant."""
_STALE_REPORTS = 2
"""The other end reads its counters at intervals, so its next report may be from before an event here. The
counters are sure to include that event only when they have changed this many times."""
_SMOOTHING = 0.5  # the weight of the latest sample in ``loss``

_LEVELS = ((0.001, math.inf), (0.007, 16), (0.02, 8), (1.0, 4))
"""Pairs of a loss rate, and the size of groups up to that rate."""

_SLOW_RATE = 15_000
"""Datagrams per second, about 175 Mbit/s, that one CPU can encrypt one by one. On faster paths, loss often
means that the receiver lacks CPU time, and single datagrams would make that worse."""
_DECAY = 0.9  # what remains of ``_recently_lost`` after each sample


class LossMeter:
    """Covers one direction of one path. Times are monotonic seconds."""

    def __init__(self, now: float) -> None:
        self.loss: float | None = None
        """The share of lost datagrams; None until there was a sample."""
        self._limit = math.inf
        """The current size of groups."""
        self._limit_if_fast = math.inf
        """The size of groups that the loss rate allows. Only a slow path goes below it."""
        self._recently_lost = 0.0
        """The lost datagrams of recent samples, which decay. On a slow path, one sample has too few to
        judge."""
        self._sample_start = now
        self._received = self._expected = self._excused = 0
        """The counters at the start of the sample."""
        self._credit = 0
        """How many more datagrams arrived in the last sample than were expected. They offset losses in the
        next sample. A surplus comes from reordered datagrams, and from excused probes that the other end's
        counters did not show yet."""
        self._reports_to_skip = 0
        """How often the other end's counters must change before the next sample starts."""

    @property
    def group(self) -> int:
        """The number of datagrams to encrypt together, as ``UsePath`` takes it: 0 if there is no limit."""
        return 0 if self._limit == math.inf else int(self._limit)

    def skip_outage(self) -> None:
        """Discard the current sample: what is sent while the path is down says nothing about its loss."""
        self._reports_to_skip = _STALE_REPORTS

    def report(self, received: int, expected: int, excused: int, now: float) -> bool:
        """Evaluate the counters, which are totals since the path was opened. Returns whether ``group`` has
        changed.

        ``received`` and ``expected`` come from the other end, and ``excused`` is our own count.
        """
        sent, arrived = expected - self._expected, received - self._received
        newly_excused = excused - self._excused
        if self._reports_to_skip:
            if newly_excused:  # wait until the other end's counters include those probes, too
                self._reports_to_skip = _STALE_REPORTS
            elif arrived:  # the counters have changed
                self._reports_to_skip -= 1
            self._start_sample(received, expected, excused, now)
            return False
        if sent < 0 or arrived < 0:  # a reordered report, older than the sample: start again from it
            if newly_excused:  # its counters may not include those probes
                self._reports_to_skip = _STALE_REPORTS
            self._start_sample(received, expected, excused, now)
            return False
        seconds = now - self._sample_start
        is_complete = sent >= _SAMPLE or (sent >= _SMALL_SAMPLE and seconds >= _LONG_SAMPLE)
        if not is_complete:
            return False
        lost = self._count_lost(sent, arrived, newly_excused)
        self._start_sample(received, expected, excused, now)
        before = self._limit
        self._add_sample(sent, lost, is_slow=sent < _SLOW_RATE * seconds)
        return self._limit != before

    def _count_lost(self, sent: int, arrived: int, excused: int) -> int:
        """How many datagrams of one sample were lost. This also sets ``_credit`` for the next sample.

        The credit is limited to the sample's excused probes, plus ``_MIN_LOST`` for reordering. More would
        hide real losses. ``excused`` is negative if a probe was excused in an earlier sample, and its reply
        has come since. For example, in consecutive samples:

            sent  arrived  excused  lost  new credit
            400   400       5       0     5           the other end's counters lack 5 probes
            405   400       0       0     0           now they show them, and the credit covers them
            400   401      -1       0     0           one of the probes has arrived after all
            400   450       0       0     3           a surplus of 50 exceeds the limit
        """
        missing = sent - arrived - excused - self._credit
        surplus = max(0, -missing)
        self._credit = min(surplus, _MIN_LOST + max(0, excused))
        return max(0, missing)

    def _add_sample(self, sent: int, lost: int, *, is_slow: bool) -> None:
        """Update ``loss`` and the size of groups with a complete sample."""
        share = min(1.0, lost / sent)
        self.loss = share if self.loss is None else self.loss + (share - self.loss) * _SMOOTHING
        self._choose_limit_if_fast(share, lost)
        self._recently_lost = min(self._recently_lost * _DECAY + lost, 2 * _MIN_LOST)
        # Hysteresis: a path that sends single datagrams keeps doing so until its recent loss has decayed.
        sends_singly = self._limit == 1
        is_lossy = self._recently_lost >= (1 if sends_singly else _MIN_LOST)
        self._limit = 1 if is_slow and is_lossy else self._limit_if_fast

    def _start_sample(self, received: int, expected: int, excused: int, now: float) -> None:
        self._sample_start = now
        self._received, self._expected, self._excused = received, expected, excused

    def _choose_limit_if_fast(self, share: float, lost: int) -> None:
        """Shrink groups after one lossy sample, but grow them only if even twice the average loss allows
        it."""
        assert self.loss is not None
        if lost >= _MIN_LOST:
            self._limit_if_fast = min(self._limit_if_fast, _limit_for(share))
        self._limit_if_fast = max(self._limit_if_fast, _limit_for(min(1.0, self.loss * 2)))


def _limit_for(loss: float) -> float:
    return next(limit for max_loss, limit in _LEVELS if loss <= max_loss)
