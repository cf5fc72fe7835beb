"""Tells a reconcile loop when a condition has lasted long enough."""

import time
from collections.abc import Hashable


class Timers:
    """A timer runs for as long as each pass of the loop asks for it."""

    def __init__(self) -> None:
        self._deadlines: dict[Hashable, float] = {}
        self._asked: set[Hashable] = set()

    def is_due(self, key: Hashable, seconds: float) -> bool:
        """Whether each pass for so many seconds has asked with this key."""
        self._asked.add(key)
        return time.monotonic() >= self._deadlines.setdefault(key, time.monotonic() + seconds)

    def end_pass(self) -> list[float]:
        """Stop the timers that this pass has not asked for. Returns the seconds that are left on the
        others."""
        self._deadlines = {key: self._deadlines[key] for key in self._asked}
        self._asked = set()
        return [max(0.0, deadline - time.monotonic()) for deadline in self._deadlines.values()]
