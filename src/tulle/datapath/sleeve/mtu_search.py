"""Finds the path MTU of the sleeve with test packets, as in RFC 8899.

Several padded probes of different sizes are sent together, and a size *passes* if its probe is answered. The
search tries these sizes, in order:

1. The expected size, and one byte more. That is usually enough.
2. The sizes that are common in networks.
3. Sizes between the largest that has passed and the smallest that has failed, until the two are adjacent.

The size in use is probed continuously; these probes are *confirmations*. If they are lost while small probes
pass, the path MTU has decreased: frames go in small datagrams until it is measured again. Larger sizes are
tried from time to time, because the MTU may increase.
"""

import math
from collections.abc import Iterable

import msgspec

from tulle.datapath.transport import TIMER_SLACK

SAFE = 548
"""Bytes of UDP payload that every underlay carries (RFC 1122: packets of 576 bytes)."""
MAX_SIZE = 8972
"""The payload of jumbo frames; larger datagrams gain nothing."""
ETHERNET = 1472
COMMON_SIZES = (652, 1232, 1352, 1372, 1392, 1400, 1412, 1422, 1444, 1452, 1464, ETHERNET, 8952, MAX_SIZE)
"""UDP payloads for common MTUs: jumbo frames, Ethernet, PPPoE, tunnels, the minimum of IPv6."""

CONFIRM = 0.5
CONFIRM_IDLE = 600.0
"""Seconds between probes of the size in use, with and without traffic."""
SEARCH_AGAIN = 10.0
SEARCH_AGAIN_IDLE = 600.0
"""Seconds until larger sizes are tried again, with and without traffic."""
SHRUNK_AFTER = 3
"""Consecutive probes of the size in use without a reply, after which the MTU is measured again."""

_ATTEMPTS = 2  # lost probes after which an exact search gives a size up
_PROBES_PER_ROUND = 5
_GROWTH_HALVINGS = (1, 2, 3, 5, 7)  # a periodic search probes 1/2, 1/4, ... 1/128 of the gap above the size
_MIN_TIMEOUT = 0.35
_MAX_TIMEOUT = 3.0
_MAX_EXPIRED = 64


class _Probe(msgspec.Struct):
    size: int
    expires_at: float
    confirms: bool
    """Whether it is a confirmation of the size in use, and not part of a search."""


class PathSizeSearch:
    """Finds and watches the largest datagram that passes one path. The caller sends the ``due_probes``.

    The result lies between ``size``, which passes, and ``_smallest_failed``. A search narrows that gap in
    *rounds* of probes; the next round begins when all of them are answered or lost.

    After ``restart``, the search is *exact*: it finds the last byte that passes, and tries each size twice.
    The periodic search only tries a few larger sizes once, and becomes exact if one of them passes.

    Two schedules run side by side. When a search has closed the gap, ``_is_searching`` is false until
    ``_search_at`` begins the periodic search. Confirmations follow ``_confirm_at``, even during a search, and
    ``SHRUNK_AFTER`` consecutive losses cause a ``restart``. ``next_probe`` is the earliest of these two times
    and the timeouts of the waiting probes.

    Times are monotonic seconds; sizes are bytes of UDP payload.
    """

    def __init__(self, now: float) -> None:
        self.unanswered_searches = 0
        """The number of search probes without a reply. They may have been too large, so they are not packet
        loss."""
        self.extra_timeout = 0.0
        """Further seconds before a confirmation is lost. The caller sets it while replies may be slow."""
        self._busy = False  # the path carries traffic
        self._number = 0  # of the latest probe
        self._waiting: dict[int, _Probe] = {}  # by number
        self._expired: dict[int, _Probe] = {}  # timed out, and kept for late replies
        self.size = SAFE
        """The largest size that is known to pass."""
        self._expected: int | None = ETHERNET
        """The likely result of the search; None once a probe has refuted it."""
        self.restart(now)

    def restart(self, now: float) -> None:
        """The path may have changed: measure it again, starting with the safe size."""
        if self.size > SAFE:
            self._expected = self.size
        self.size = SAFE
        self._consecutive_losses = 0  # of confirmations: probes of the size in use
        self._confirm_at = math.inf  # when the next confirmation is due
        self.search(now)
        self._is_exact = True  # after ``search``, which clears it

    def search(self, now: float) -> None:
        """Begin a search for larger sizes. It forgets all failures, and the probes of an earlier search."""
        self._waiting = {number: probe for number, probe in self._waiting.items() if probe.confirms}
        self._failures: dict[int, int] = {}  # lost probes by size
        self._smallest_failed = MAX_SIZE + 1
        self._is_searching = self.size < MAX_SIZE
        self._has_tried_growth = False  # the periodic search has sent its one round of ``_GROWTH_HALVINGS``
        self._search_at = math.inf  # when the next periodic search begins
        self._is_exact = False
        self.next_probe = now  # when ``due_probes`` has work

    def busy(self, busy: bool, now: float) -> None:
        """Set whether there is traffic: then a wrong size causes loss, and must be detected quickly."""
        if busy and not self._busy:
            self._confirm_at = min(self._confirm_at, now + CONFIRM)
            self._search_at = min(self._search_at, now + SEARCH_AGAIN)
            self.next_probe = min(self.next_probe, self._confirm_at, self._search_at)
        self._busy = busy

    def due_probes(self, rtt: float | None, alive: bool, now: float) -> list[tuple[int, int]]:
        """If ``next_probe`` has come, count the overdue probes as lost. Returns new probes as (number, size).

        ``alive``: small probes are answered now. Only then does a lost confirmation suggest a smaller MTU.
        ``rtt`` is None if it is unknown. Anything that is due within ``TIMER_SLACK`` is done now.
        """
        if now + TIMER_SLACK < self.next_probe:
            return []
        self._expire_probes(alive, now + TIMER_SLACK)
        if now + TIMER_SLACK >= self._search_at:
            self.search(now)
        timeout = _MIN_TIMEOUT if rtt is None else min(max(_MIN_TIMEOUT, 3 * rtt), _MAX_TIMEOUT)
        expires_at = now + timeout
        probes = [self._probe(size, confirms=False, expires_at=expires_at) for size in self._next_sizes(now)]
        if self.size > SAFE and now + TIMER_SLACK >= self._confirm_at:
            self._confirm_at = now + (CONFIRM if self._busy or self._consecutive_losses else CONFIRM_IDLE)
            probes.append(self._probe(self.size, confirms=True, expires_at=expires_at + self.extra_timeout))
        self._update_next_probe()
        return probes

    def answered(self, number: int, now: float) -> bool:
        """A reply has arrived, in time or late. Returns whether the usable size has increased."""
        probe = self._waiting.pop(number, None) or self._expired.pop(number, None)
        if probe is None:
            return False
        if not probe.confirms:
            self.unanswered_searches -= 1
        if probe.size >= self._smallest_failed:  # a late reply: that size has not failed after all
            self._smallest_failed = MAX_SIZE + 1
        if self._is_searching and self._round_over():
            self.next_probe = now  # begin the next round
        if probe.size == self.size:
            self._consecutive_losses = 0
        if probe.size <= self.size:
            return False
        self.size, self._consecutive_losses = probe.size, 0
        self._is_exact = True  # a larger size passes, so find the new limit
        self._confirm_at = now + (CONFIRM if self._busy else CONFIRM_IDLE)
        return True

    def _expire_probes(self, alive: bool, now: float) -> None:
        expired = [number for number, probe in self._waiting.items() if probe.expires_at <= now]
        for number in expired:
            probe = self._expired[number] = self._waiting.pop(number)
            if not probe.confirms:
                self._search_probe_lost(probe.size)
            elif probe.size == self.size and alive:
                self._consecutive_losses += 1
                self._confirm_at = min(self._confirm_at, now)  # repeat it immediately
        for number in list(self._expired)[:-_MAX_EXPIRED]:  # forget the oldest
            del self._expired[number]
        if self._consecutive_losses >= SHRUNK_AFTER:
            self.restart(now)
            self._expected = None  # ``restart`` would expect the size that has just failed

    def _search_probe_lost(self, size: int) -> None:
        if size == self._expected:
            self._expected = None
        self._failures[size] = self._failures.get(size, 0) + 1
        attempts = _ATTEMPTS if self._is_exact else 1
        if self._failures[size] >= attempts and size > self.size:
            self._smallest_failed = min(self._smallest_failed, size)

    def _round_over(self) -> bool:
        """Whether no search probe is waiting for its reply."""
        return all(probe.confirms for probe in self._waiting.values())

    def _next_sizes(self, now: float) -> list[int]:
        """The sizes to probe in the next round of the search; none during a round, or at the end."""
        if not self._is_searching or not self._round_over():
            return []
        expected = (self._expected, self._expected + 1) if self._expected and self._is_exact else ()
        sizes = self._within_gap(expected) or self._within_gap(COMMON_SIZES) or self._intermediate_sizes()
        if not sizes:
            self._is_searching = False
            self._search_at = now + (SEARCH_AGAIN if self._busy else SEARCH_AGAIN_IDLE)
        return sizes

    def _within_gap(self, sizes: Iterable[int]) -> list[int]:
        return [size for size in sizes if self.size < size < self._smallest_failed]

    def _intermediate_sizes(self) -> list[int]:
        """A few sizes between the largest that passes and the smallest that does not.

        An exact search divides that gap evenly. The periodic search sends only one round, with small and
        large steps, which shows whether the MTU has increased.
        """
        span = self._smallest_failed - self.size
        if self._is_exact and span > 1 and self.size in COMMON_SIZES:
            return [self.size + 1]  # a common size is usually the limit, which one more byte proves
        if self._is_exact:
            parts = min(_PROBES_PER_ROUND + 1, span)
            return [self.size + span * part // parts for part in range(1, parts)]
        if self._has_tried_growth:
            return []
        self._has_tried_growth = True
        steps = (span >> halvings for halvings in _GROWTH_HALVINGS)
        return [self.size + step for step in steps if step > 0]

    def _probe(self, size: int, confirms: bool, expires_at: float) -> tuple[int, int]:
        self._number += 1
        if not confirms:
            self.unanswered_searches += 1
        self._waiting[self._number] = _Probe(size, expires_at, confirms)
        return self._number, size

    def _update_next_probe(self) -> None:
        expires_at = min((probe.expires_at for probe in self._waiting.values()), default=math.inf)
        confirm = self._confirm_at if self.size > SAFE else math.inf
        self.next_probe = min(expires_at, confirm, self._search_at)
