"""Rate-limits the daemon's log, so that a repeating message cannot flood it.

Two limits apply in each time window: one for similar messages, and a higher one for each line of code.
"""

import logging
import re
import time
from collections.abc import Callable

import msgspec

WINDOW = 60.0
"""Seconds in which messages are counted."""

MAX_SIMILAR = 10
"""Limit per window for messages that differ only in numbers."""

MAX_PER_LINE = 200
"""Limit per window for all messages of one line of code, which may be about different hosts or containers."""

_NUMBERS = re.compile(r"[0-9a-f]*\d[0-9a-f]*")
_MAX_COUNTED = 1000
"""With this many counters for similar messages, all are discarded, which bounds the memory."""


class _Count(msgspec.Struct):
    """The messages of one kind in the current window."""

    until: float  # the end of the window
    seen: int = 0  # messages within the limit
    left_out: int = 0  # messages above the limit


class LogLimit(logging.Filter):
    """Drops messages after many similar ones; the next message that passes says how many were dropped.

    Messages at debug level always pass.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._clock = clock
        self._by_line: dict[object, _Count] = {}
        self._similar: dict[object, _Count] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno <= logging.DEBUG:
            return True
        text = record.getMessage()
        line = (record.pathname, record.lineno)
        if len(self._similar) >= _MAX_COUNTED:
            self._similar.clear()
        dropped_similar = self._count(self._similar, (*line, _NUMBERS.sub("#", text[:200])), MAX_SIMILAR)
        if dropped_similar is None:
            return False
        dropped_of_line = self._count(self._by_line, line, MAX_PER_LINE)
        if dropped_of_line is None:
            return False
        if left_out := dropped_similar + dropped_of_line:
            record.msg, record.args = f"{text} (and {left_out} more like this were left out)", None
        return True

    def _count(self, counts: dict[object, _Count], kind: object, limit: int) -> int | None:
        """Count a message of this kind. Returns None if it is above the limit, and must be dropped.

        The first message of a window returns how many messages the previous window dropped. Others return 0.
        """
        now, left_out = self._clock(), 0
        count = counts.get(kind)
        if count is None or now >= count.until:
            left_out = 0 if count is None else count.left_out
            count = counts[kind] = _Count(now + WINDOW)
        if count.seen >= limit:
            count.left_out += 1
            return None
        count.seen += 1
        return left_out
