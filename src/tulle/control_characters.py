"""Detects and escapes control characters in text that is printed, logged or put into a command.

Labels, names and the messages of other hosts can contain anything. In a terminal, their control characters
could clear the screen or forge a line such as "no problems".
"""

import re
import shlex

_CONTROLS = r"\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069"
"""The control characters except tab and line feed, Unicode's line separators, and its bidirectional marks."""
_IN_LINE, _IN_LINES = re.compile(rf"[{_CONTROLS}\t\n]"), re.compile(f"[{_CONTROLS}]")
_PLAIN = frozenset(range(0x20, 0x7F)) - set(b"`'\\")
"""The bytes that ``shell_word`` leaves unescaped inside ``$'...'``."""
_UNPRINTABLE = (
    r"[\x00-\x1f\x7f-\xa0\xad\u0600-\u0605\u061c\u06dd\u070f\u0890\u0891\u08e2\u1680\u180e\u2000-\u200f"
    r"\u2028-\u202f\u205f-\u206f\u3000\ud800-\uf8ff\ufeff\ufff9-\ufffb\U000110bd\U000110cd\U00013430-\U00013438"
    r"\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e007f\U000f0000-\U0010ffff]"
)
"""The controls, format characters, spaces other than " ", surrogates and private characters of Unicode 14."""


def is_printable(text: str) -> bool:
    """Like ``str.isprintable``, for text that hosts exchange.

    ``str.isprintable`` rejects characters that are newer than the running Python's Unicode tables, so hosts
    with different Pythons would disagree on which messages are valid. This function accepts such characters.
    """
    return text.isprintable() or not re.search(_UNPRINTABLE, text)


def escape_line(text: str) -> str:
    """The text as one line, with ``\\x1b``, ``\\n`` and so on instead of control characters."""
    return _IN_LINE.sub(_escape, text)


def escape_lines(text: str) -> str:
    """Like ``escape_line``, but keeps tabs and line feeds. A JSON document keeps its meaning."""
    return _IN_LINES.sub(_escape, text)


def shell_word(name: object) -> str:
    """Quote a name for a command that a message suggests, and that users paste into a shell.

    Ordinary shell quoting is not enough for two kinds of characters: control characters must not be printed,
    and a backtick would look like the end of the command in the message. A name with either is written as
    ``$'...'``, in which the shell decodes ``\\xNN``.
    """
    text = str(name)
    if "`" not in text and not _IN_LINE.search(text):
        return shlex.quote(text)
    data = text.encode(errors="backslashreplace")
    escaped = "".join(chr(byte) if byte in _PLAIN else f"\\x{byte:02x}" for byte in data)
    return f"$'{escaped}'"


def _escape(match: re.Match[str]) -> str:
    character = match[0]
    # Characters above the space can occur in a JSON string, so they get ``\uNNNN``: JSON has no ``\xNN``.
    return repr(character)[1:-1] if character < " " else f"\\u{ord(character):04x}"
