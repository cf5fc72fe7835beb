"""Parses durations on the command line."""

import re

from tulle.errors import UserError

_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}


def parse_duration(text: str) -> int:
    """The seconds of a duration like 90s, 30m, 1h or 7d. Raises UserError."""
    match = re.fullmatch(r"([1-9][0-9]{0,8})([smhd])", text)
    if match is None:
        raise UserError(f"{text[:40]!r} is not a duration; write it like 90s, 30m, 1h or 7d")
    return int(match[1]) * _SECONDS[match[2]]
