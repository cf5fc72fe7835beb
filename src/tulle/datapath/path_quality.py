"""Moving averages of a path's round-trip time and packet loss, from the replies to its probes.

Old samples lose weight with time, not with the number of replies. An idle path is rarely probed, and would
otherwise remember an overload for half an hour.
"""

from tulle.datapath.probe_schedule import INTERVAL

LATE = 0.5
"""Seconds after which a reply is late: no underlay takes that long, so the host at one end is overloaded."""
_MIN_TIMEOUT, _MAX_TIMEOUT = 0.3, 3.0  # seconds
_RTT_SAMPLES = 8  # the round-trip time is an average over about this many replies
_LOSS_SAMPLES = 20
"""Probes needed for a loss rate, which is an average over about as many."""
_SLOWEST_DECAY = 0.97
"""The factor by which the slowest reply time decays each second while replies arrive."""


class ReplyTimes:
    """How long replies take, in seconds. An ``age`` is the time since the previous reply."""

    def __init__(self) -> None:
        self.average: float | None = None
        self._slowest = 0.0  # the slowest recent reply time, which decays

    def add(self, seconds: float, age: float, *, is_exact: bool) -> None:
        """Add a reply that took ``seconds``.

        ``is_exact`` is false if this daemon was busy, so that the reply may have waited to be read. Such a
        reply does not change the average, but can still lengthen the ``timeout``.
        """
        if is_exact:
            before = seconds if self.average is None else self.average
            self.average = before + (seconds - before) * _weight(age, _RTT_SAMPLES)
        self._slowest = max(self._slowest * _SLOWEST_DECAY**age, min(seconds, _MAX_TIMEOUT))

    @property
    def are_late(self) -> bool:
        """Whether a recent reply took longer than ``LATE``, and more than twice the average."""
        return self._slowest > max(LATE, 2 * (self.average or 0))

    @property
    def timeout(self) -> float:
        """Seconds that a reply may take.

        The value follows the slowest recent reply, because an overloaded host replies late again and again.
        Its paths would otherwise fail and recover each time, which is more work for all hosts.
        """
        expected = 0.0 if self.average is None else max(3 * self.average, 2 * self._slowest)
        return min(max(_MIN_TIMEOUT, expected), _MAX_TIMEOUT)


class LossRate:
    """The share of recent probes without a reply.

    The losses since the last reply are provisional. Either the next reply keeps them (``confirm``), or the
    path fails, which undoes them (``forget_outage``).
    """

    def __init__(self) -> None:
        self._rate = self._rate_at_last_reply = 0.0
        self._probes = 0

    @property
    def value(self) -> float | None:
        """None until there were enough probes."""
        return self._rate if self._probes >= _LOSS_SAMPLES else None

    def add(self, *, lost: bool, age: float = 0.0) -> None:
        """Count one probe. ``age``: if it got a reply, the seconds since the previous reply."""
        self._probes += 1
        self._rate += (lost - self._rate) * _weight(age, _LOSS_SAMPLES)

    def confirm(self, *, was_counted_lost: bool) -> None:
        """A reply has arrived, so the losses before it were real packet loss, and not an outage.

        ``was_counted_lost``: the reply is late, and its probe was already counted as lost. That is undone.
        """
        if was_counted_lost:
            self._rate = max(0.0, self._rate - 1 / _LOSS_SAMPLES)
        self._rate_at_last_reply = self._rate

    def forget_outage(self) -> None:
        """The path has failed. Undo the losses since the last reply, because an outage is not packet loss."""
        self._rate = self._rate_at_last_reply


def _weight(age: float, samples: int) -> float:
    """The share of a reply in a moving average, ``age`` seconds after the previous reply.

    The reply counts once for each probe that a busy path would have sent in that time.
    """
    probes = max(age / INTERVAL, 1)
    return min(probes / samples, 1)
