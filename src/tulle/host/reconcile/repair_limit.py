"""Slows down the repairs of a *contested* object: one that another process changes again and again."""

import msgspec

PERIOD = 60.0
LIMIT = 8
"""This many repairs within PERIOD seconds make an object contested. It stays contested until PERIOD seconds
pass between two repairs.
"""
PAUSE = 10.0
"""Seconds between repairs of a contested object. Only a repair shows if the other process has stopped."""


class _History(msgspec.Struct):
    recent: list[float]  # the times of the repairs in the last PERIOD
    is_contested: bool = False


class RepairLimit:
    """Counts the recent repairs of each object, by its name. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._histories: dict[str, _History] = {}

    def may_restore(self, name: str, now: float) -> bool:
        history = self._histories.get(name)
        return history is None or not history.is_contested or now >= history.recent[-1] + PAUSE

    def restored(self, name: str, now: float) -> bool:
        """Count a repair. Returns whether the object is contested."""
        history = self._histories.setdefault(name, _History([]))
        history.recent = [*(time for time in history.recent if now - time < PERIOD), now]
        # To stay contested, this repair and one earlier repair in the period are enough.
        threshold = 2 if history.is_contested else LIMIT
        history.is_contested = len(history.recent) >= threshold
        return history.is_contested
