"""Tests a tunnel to another host with echoes.

The kernel at the other end returns an echo without its daemon. So a reply proves that the path works, in both
directions and for this size of frame. A missing reply proves a failure only if this daemon was able to
receive it. If the daemon was suspended or had no CPU time, its deadlines pass although the path works.

``Echo`` is the payload, and ``EchoMonitor`` decides when to probe and what the replies mean. The sleeve uses
``EchoMonitor`` too, for probes that the other daemon answers.
"""

import struct

import msgspec

from tulle.datapath.path_quality import LossRate, ReplyTimes
from tulle.datapath.probe_schedule import INTERVAL, ProbeSchedule
from tulle.datapath.tap_frame import ETHERNET_HEADER
from tulle.datapath.transport import TIMER_SLACK
from tulle.errors import BadMessage

FIRST_RETRY, RETRY = 0.05, 0.5
"""The first and the longest pause between probes of a path that does not work; it doubles each time. It
starts short, because the other end may learn of a new path a moment later."""
QUICK_RETRY, QUICK_RETRIES = 0.1, 6
"""Seconds between the probes of ``retry_quickly``, and their number. They match the failure detector's echoes
(``watch``)."""
PROBES_PER_TIMEOUT = 6
"""Once a reply is missing, this many probes are sent in the time of one timeout: a lost path must be detected
in less than two seconds."""
LOST_AFTER = 4
"""Consecutive probes of full size without a reply, after which the path is lost."""
BACK_AFTER = 2
"""Consecutive replies after which the path works again."""

MAX_PROBE_INTERVAL = 30.0
"""The longest pause in seconds between our probes while the other end tests the path (``rest``). Our own
probes keep the round-trip time up to date."""

OVERLOADED = "the last answers came late: this host or the peer is overloaded"
"""The reason that ``status`` gives for a path that does not work, if its last replies came late."""

_MAX_DELAY = 0.25
"""Seconds by which ``due_probes`` may be called late before this daemon counts as delayed."""
_SLACK = 0.05  # seconds of tolerance in the timing of probes
_MAX_EXPIRED = 64  # the limit for ``EchoMonitor._expired``
_FULL_SIZE, _SMALL_SIZE = True, False
_MAGIC = 0x74756C65
_REQUEST, _ANSWER = 1, 2
_ECHO = struct.Struct(">IBBHQQ")  # magic number, request or answer, a zero byte, size, uid, sequence
SMALL = ETHERNET_HEADER + _ECHO.size  # bytes of a small probe


class Echo(msgspec.Struct, frozen=True):
    """The payload of an echo frame. ``size`` is the size of the whole frame; ``uid`` identifies the path."""

    uid: int
    sequence: int
    size: int

    def encode(self) -> bytes:
        """A request, padded with zeros to its size."""
        head = _ECHO.pack(_MAGIC, _REQUEST, 0, self.size, self.uid, self.sequence)
        return head.ljust(self.size - ETHERNET_HEADER, b"\0")


def decode_reply(payload: bytes) -> Echo:
    """Parse a reply. Raises BadMessage for anything else."""
    if len(payload) < _ECHO.size:
        raise BadMessage("an echo is too short")
    magic, op, _, size, uid, sequence = _ECHO.unpack_from(payload)
    if magic != _MAGIC or op != _ANSWER:
        raise BadMessage("this is no answer to an echo")
    if size != len(payload) + ETHERNET_HEADER:
        raise BadMessage("an echo came back with another size")
    return Echo(uid, sequence, size)


class _Probe(msgspec.Struct):
    full: bool  # it has the full size
    sent: float
    expires_at: float
    was_extended: bool = False  # see ``_extend_timeouts``


class EchoMonitor:
    """Probes one path and decides by the replies whether it works. Times are monotonic seconds.

    The caller calls ``due_probes`` at ``next_probe``, and ``answered`` for each reply. A path has three
    states:

    1. *Down*, as it is at first. It is probed with growing pauses. Small probes accompany the full-size ones,
       to find out whether the MTU is the cause.
    2. ``healthy``, after ``BACK_AFTER`` consecutive replies. It is probed at the regular interval.
    3. *Suspect*, but still healthy, once a reply is overdue. It gets ``PROBES_PER_TIMEOUT`` probes per
       timeout. One reply returns it to state 2, and ``LOST_AFTER`` missing replies return it to state 1.
    """

    def __init__(self, now: float, schedule: ProbeSchedule | None = None) -> None:
        self._host_schedule = schedule or ProbeSchedule()  # shared by all paths, to batch and limit probes
        self.extra_timeout = 0.0  # further seconds for replies that need a daemon, which may be overloaded
        self.min_retry = 0.0  # minimum seconds between probes while the path does not work
        self.healthy = False
        self.small_passes = False
        """The path is not healthy, but small frames are answered: only the size is the obstacle."""
        self._times, self._loss = ReplyTimes(), LossRate()  # moving averages; ``_times`` yields the timeout

        # When to probe.
        self.next_probe = now  # ``_next_regular``, or earlier if a reply is missing
        self._next_regular = now  # time of the next probe if all replies arrive
        self._interval = INTERVAL  # seconds between regular probes
        self._probed_at = self._answered_at = now  # the last probe, and the last reply of full size
        self._retry = FIRST_RETRY  # the next pause while the path does not work
        self._quick_retries = 0  # how many of ``QUICK_RETRIES`` are left

        # The probes, by sequence number, and what their replies say.
        self._sequence = 0  # of the last probe
        self._waiting: dict[int, _Probe] = {}  # the *open* probes: neither answered nor timed out
        self._expired: dict[int, _Probe] = {}
        """Probes that have timed out in ``_waiting``. A late reply to one still counts."""
        self._outage_end = 0
        """The last probe that was sent while the path was down. Probes up to this one do not count in the
        loss rate, because an outage is not packet loss."""
        self._last_answered = 0
        """The last probe of full size that was answered. Missing replies to earlier probes count as packet
        loss, but not as a failure of the path."""
        self._consecutive_losses = self._consecutive_answers = 0
        self._suspected = False  # set by ``check_now``, until the next reply

    def begin(self, at: float) -> None:
        """Send the first probe at this time."""
        self.next_probe = self._next_regular = at

    def due_probes(self, now: float) -> list[tuple[int, bool]]:
        """If ``next_probe`` has come, count the overdue probes as lost, and return the probes to send.

        Each is a pair of its sequence number, and whether it has full size. Only full-size probes decide
        whether the path works. The caller may send such a probe as a small frame if it knows that the MTU
        suffices.
        """
        if now + TIMER_SLACK < self.next_probe:
            return []
        if now - self.next_probe > _MAX_DELAY:
            self._extend_timeouts(now)
        self._expire_probes(now)
        # A path that is down gets enough full-size probes to come up in one round if it is likely to work.
        # Otherwise it gets one, and a small probe that shows whether the size is the obstacle.
        likely_works = self._quick_retries > 0 or not self.unanswered
        if self.healthy:
            sizes = [_FULL_SIZE]
        elif likely_works:
            sizes = [_FULL_SIZE] * BACK_AFTER
        else:
            sizes = [_FULL_SIZE, _SMALL_SIZE]
        self._quick_retries = max(0, self._quick_retries - 1)
        probes = [self._send(full, now) for full in sizes]
        self._probed_at = now
        self.next_probe = self._schedule(now)
        return probes

    def answered(self, sequence: int, now: float) -> None:
        """A reply has arrived, in time or late."""
        was_counted_lost = sequence in self._expired
        probe = self._waiting.pop(sequence, None) or self._expired.pop(sequence, None)
        if probe is None:
            return
        if not probe.full:
            self.small_passes = not self.healthy
            return
        self._measure(probe, was_counted_lost, now)
        self._last_answered = max(self._last_answered, sequence)
        self._consecutive_losses = 0
        self._suspected = False
        self._consecutive_answers += 1
        if self._consecutive_answers >= BACK_AFTER:
            self.healthy = True
            self._retry, self._quick_retries = FIRST_RETRY, 0
            self.small_passes = False
        if self.healthy:
            self.next_probe = self._next_check()
        elif not any(other.full for other in self._waiting.values()):
            self.next_probe = now  # the path needs another reply to come up, and none is on its way

    def _measure(self, probe: _Probe, was_counted_lost: bool, now: float) -> None:
        """Update the round-trip time, the timeouts and the loss rate with the reply to a full-size probe."""
        # The longer ago the previous reply was, the more this one weighs in the moving averages.
        age = min(now - self._answered_at, 2 * self._interval)
        self._answered_at = now
        is_daemon_on_time = now <= self.next_probe + _MAX_DELAY  # or else the reply may have waited for us
        self._times.add(now - probe.sent, age, is_exact=is_daemon_on_time)
        if was_counted_lost:  # what has delayed this reply also delays the replies to the open probes
            for other in self._waiting.values():
                other.expires_at = max(other.expires_at, other.sent + self.timeout())
        if self.healthy:
            self._loss.add(lost=False, age=age)
        # The losses before this reply were no outage, so they stay counted. A late reply undoes its own loss.
        self._loss.confirm(was_counted_lost=was_counted_lost)

    def asked_again(self, sequence: int, now: float) -> None:
        """The caller has sent this probe once more, so its timeout starts again."""
        probe = self._waiting.get(sequence)
        if probe is not None:
            probe.sent, probe.expires_at = now, now + self.timeout()

    def set_interval(self, seconds: float, now: float) -> None:
        """Set the time between probes while replies arrive. A shorter time applies to the next probe too."""
        if seconds < self._interval:
            self._next_regular = min(self._next_regular, max(now, self._probed_at + seconds))
            self.next_probe = min(self.next_probe, self._next_regular)
        self._interval = seconds

    def rest(self, now: float) -> None:
        """A probe from the other end shows that the path works. Skip our probes until its next one is
        overdue."""
        if self.healthy and not self.is_suspect and now < self._probed_at + MAX_PROBE_INTERVAL:
            self._next_regular = now + self._interval + _SLACK
            self.next_probe = self._next_check()

    def check_now(self, now: float) -> None:
        """Probe immediately, as if a reply were missing, because something else indicates a failure."""
        if not self.is_suspect:
            self._suspected = self.healthy  # a path that is down cannot become suspect
            self.next_probe = min(self.next_probe, now)

    def drop_extra_timeout(self) -> None:
        """Remove ``extra_timeout``, even from the open probes, because overload does not explain the
        silence."""
        self.extra_timeout = 0.0
        for probe in self._waiting.values():
            probe.expires_at = min(probe.expires_at, probe.sent + self.timeout())

    def retry_now(self, now: float) -> None:
        """If the path is down, probe it soon, because something suggests that it has recovered."""
        if not self.healthy:
            self.next_probe = min(self.next_probe, max(now, self._probed_at + RETRY))

    def retry_quickly(self, now: float) -> None:
        """Probe a path that was just lost in quick succession, to notice the end of a short interruption."""
        self._quick_retries = QUICK_RETRIES
        self.next_probe = min(self.next_probe, now + QUICK_RETRY)

    @property
    def rtt(self) -> float | None:
        return self._times.average

    @property
    def loss(self) -> float | None:
        """The share of recent probes without a reply; None until there were enough."""
        return self._loss.value

    @property
    def replies_late(self) -> bool:
        """Whether a recent reply arrived much later than usual, which indicates an overloaded host."""
        return self._times.are_late

    @property
    def unanswered(self) -> bool:
        """Whether the latest replies are missing."""
        return self._consecutive_losses > 0

    @property
    def is_suspect(self) -> bool:
        """Whether the latest replies are missing, or something else indicates a failure."""
        return self.unanswered or self._suspected

    def _schedule(self, now: float) -> float:
        """The next value of ``next_probe``."""
        # The host sends regular probes in rounds, ``INTERVAL`` apart. This rounds to the nearest one.
        self._next_regular = self._host_schedule.next_round(now + self._interval - INTERVAL / 2)
        if not self.healthy:
            return self._schedule_retry(now)
        if self.is_suspect:
            return now + self.timeout() / PROBES_PER_TIMEOUT
        return self._next_check()

    def _schedule_retry(self, now: float) -> float:
        """When to probe a path that is down. The host has two budgets for the retries of all its paths:
        ``take_retry`` grants or denies a quick retry, and ``reserve_retry`` may postpone an ordinary one."""
        if self._quick_retries and self._host_schedule.take_retry(now):
            return now + QUICK_RETRY
        pause, self._retry = self._retry, min(2 * self._retry, RETRY)
        earliest = now + max(pause, self.min_retry)
        # A path without a measured reply needs no budget for its first retries, while the pauses still grow.
        is_starting = self.rtt is None and pause < RETRY
        return earliest if is_starting else self._host_schedule.reserve_retry(earliest, now)

    def _next_check(self) -> float:
        """The regular time of the next probe, or earlier, when a reply becomes overdue."""
        due = (probe.expires_at for probe in self._waiting.values() if probe.full)
        return min([self._next_regular, *due])

    def _send(self, full: bool, now: float) -> tuple[int, bool]:
        """Number a new probe, and start its timeout. The caller of ``due_probes`` does the actual sending."""
        self._sequence += 1
        if not self.healthy:
            self._outage_end = self._sequence
        self._waiting[self._sequence] = _Probe(full, now, now + self.timeout())
        return self._sequence, full

    def _expire_probes(self, now: float) -> None:
        """Count the overdue probes as lost. After ``LOST_AFTER`` in a row, the path is down."""
        expired = [number for number, probe in self._waiting.items() if probe.expires_at <= now + _SLACK]
        for number in expired:
            probe = self._expired[number] = self._waiting.pop(number)
            if not probe.full:
                self.small_passes = False
                continue
            if self.healthy and number > self._outage_end:
                self._loss.add(lost=True)
            if number > self._last_answered:
                self._consecutive_losses += 1
                self._consecutive_answers = 0
        for number in list(self._expired)[:-_MAX_EXPIRED]:  # forget the oldest
            del self._expired[number]
        if self.healthy and self._consecutive_losses >= LOST_AFTER:
            self.healthy = False
            self._loss.forget_outage()  # undoes the losses since the last reply

    def _extend_timeouts(self, now: float) -> None:
        """This daemon was delayed and may have missed replies, so the open probes get more time.

        Each is extended only once. Otherwise a daemon that is always late would never report a failure.
        """
        for probe in self._waiting.values():
            if not probe.was_extended:
                probe.expires_at = max(probe.expires_at, now + self.timeout())
                probe.was_extended = True

    def timeout(self) -> float:
        """Seconds that a reply may take."""
        return self._times.timeout + self.extra_timeout
