"""Parses durations on the command line."""

import re

from tulle.errors import UserError

_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


def seconds_of(text: str) -> int | None:
    """The seconds of a duration like 90s, 30m, 1h or 7d; None for any other text."""
    match = re.fullmatch(r"([0-9]{1,9})([smhd])", text)
    return None if match is None else int(match[1]) * _SECONDS[match[2]]


def parse_duration(text: str) -> int:
    """Like ``seconds_of``, but raises UserError for invalid text and for a duration of zero."""
    if not (seconds := seconds_of(text)):
        raise UserError(f"{text[:40]!r} is not a duration; write it like 90s, 30m, 1h or 7d")
    return seconds
