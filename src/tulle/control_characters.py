"""Escapes control characters in text that is printed or logged.

Labels, names and the messages of other hosts can contain anything. In a terminal, their control characters
could clear the screen or forge a line such as "no problems".
"""

import re

_CONTROLS = r"\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069"
"""Without tab and line feed; with Unicode's line separators, and the marks that reorder text."""
_IN_LINE, _IN_LINES = re.compile(rf"[{_CONTROLS}\t\n]"), re.compile(f"[{_CONTROLS}]")


def escape_line(text: str) -> str:
    """The text as one line, with ``\\x1b``, ``\\n`` and so on instead of control characters."""
    return _IN_LINE.sub(_escape, text)


def escape_lines(text: str) -> str:
    """Like ``escape_line``, but tabs and line feeds stay. JSON keeps its meaning."""
    return _IN_LINES.sub(_escape, text)


def _escape(match: re.Match[str]) -> str:
    character = match[0]
    # JSON can contain the higher characters unescaped, and has no ``\\x`` notation.
    return repr(character)[1:-1] if character < " " else f"\\u{ord(character):04x}"
