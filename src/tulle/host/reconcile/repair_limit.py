"""Decides when to stop restoring an object that another process changes again and again."""

import msgspec

PERIOD = 60.0
LIMIT = 8
"""Repairs of one object within PERIOD seconds after which it is left alone."""
LIMIT_AFTER_PAUSE = 2
"""The same after a pause."""
MAX_PAUSE = 960.0


class _History(msgspec.Struct):
    last: float = 0.0
    recent: list[float] = msgspec.field(default_factory=list)
    pause: float = 0.0
    until: float = 0.0


class RepairLimit:
    """Counts the repairs of each object."""

    def __init__(self) -> None:
        self._histories: dict[str, _History] = {}

    def may_restore(self, name: str, now: float) -> bool:
        """Whether this object may be restored now."""
        return name not in self._histories or now >= self._histories[name].until

    def restored(self, name: str, now: float) -> float:
        """Count a repair. Returns the seconds for which to leave the object alone, usually 0.

        Each pause is twice as long as the last one, until the object needed no repair for a while.
        """
        history = self._histories.setdefault(name, _History(now))
        if now - history.last > PERIOD + history.pause:
            history.pause = 0.0
        history.last = now
        history.recent = [*(time for time in history.recent if now - time < PERIOD), now]
        if len(history.recent) < (LIMIT_AFTER_PAUSE if history.pause else LIMIT):
            return 0.0
        history.pause = min(max(PERIOD, 2 * history.pause), MAX_PAUSE)
        history.until = now + history.pause
        history.recent = []
        return history.pause
