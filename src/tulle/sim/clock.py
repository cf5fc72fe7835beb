"""Virtual time: jumps from one scheduled call to the next."""

import heapq
from collections.abc import Callable

from tulle.instant import Instant

EPOCH = 1_700_000_000.0
"""Unix time at the beginning of a run, unless ``Clock.begin_at`` sets another."""

Call = Callable[..., None]


class Clock:
    """The simulation's scheduler and its virtual monotonic and wall clocks.

    Calls run in order of time; calls for the same moment run in the order of scheduling.
    """

    def __init__(self) -> None:
        self.mono = 0.0
        self.start = Instant(0.0, EPOCH)
        self.events = 0
        """Number of calls so far."""
        self._calls: list[tuple[float, int, Call, tuple[object, ...]]] = []
        """A heap of the scheduled calls: time, sequence number, function, arguments."""
        self._count = 0  # the last sequence number
        self._now = self.start

    def begin_at(self, start: Instant) -> None:
        """Set both clocks, before anything is scheduled."""
        self.start, self._now, self.mono = start, start, start.mono

    @property
    def elapsed(self) -> float:
        """Seconds since the beginning of the run."""
        return self.mono - self.start.mono

    @property
    def now(self) -> Instant:
        """The true current time, without the offset that a host's clock may have."""
        if self._now.mono != self.mono:
            self._now = Instant(self.mono, self.start.wall + self.elapsed)
        return self._now

    def call_at(self, mono: float, call: Call, *arguments: object) -> None:
        """Schedule a call; it runs now if the time has passed."""
        self._count += 1
        heapq.heappush(self._calls, (max(mono, self.mono), self._count, call, arguments))

    def call_after(self, seconds: float, call: Call, *arguments: object) -> None:
        self.call_at(self.mono + seconds, call, *arguments)

    def run_until(self, mono: float) -> None:
        """Run all calls that are due until this time, including new ones, and advance the clock to it."""
        calls = self._calls
        while calls and calls[0][0] <= mono:
            self.mono, _, call, arguments = heapq.heappop(calls)
            self.events += 1
            call(*arguments)
        self.mono = max(self.mono, mono)
