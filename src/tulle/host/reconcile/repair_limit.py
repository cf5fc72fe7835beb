"""Slows down the repairs of an object that another process changes again and again."""

import msgspec

PERIOD = 60.0
LIMIT = 8
"""So many repairs within PERIOD seconds make an object contested. It stays so until PERIOD seconds pass
between two repairs.
"""
PAUSE = 10.0
"""Seconds between repairs of a contested object. Only a repair shows whether the other process has quit."""


class _History(msgspec.Struct):
    recent: list[float]
    is_contested: bool = False


class RepairLimit:
    def __init__(self) -> None:
        self._histories: dict[str, _History] = {}

    def may_restore(self, name: str, now: float) -> bool:
        history = self._histories.get(name)
        return history is None or not history.is_contested or now >= history.recent[-1] + PAUSE

    def restored(self, name: str, now: float) -> bool:
        """Count a repair. Returns whether the object is contested."""
        history = self._histories.setdefault(name, _History([]))
        history.recent = [*(time for time in history.recent if now - time < PERIOD), now]
        history.is_contested = len(history.recent) >= (2 if history.is_contested else LIMIT)
        return history.is_contested
