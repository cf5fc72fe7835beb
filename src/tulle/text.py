"""Text helpers: decode users' files, detect typical mistakes in values, and shorten lists for messages."""

import json
import re
from collections.abc import Iterable

_MAX_LISTED = 5
_REFERENCE = re.compile(
    r"""\$\{ [A-Za-z_]\w* (?: [:?=+-][^}]* )? \}   # ${NAME}, ${NAME:-default}
      | \$\( [^)]+ \)                              # $(command)
      | \A (?: \$\( | `.+`\Z | \$[A-Z_][A-Z0-9_]*\Z )""",
    re.VERBOSE,
)
INVISIBLE = re.compile("[\u00a0\u00ad\u200b\u2028\u2060\ufeff]")
"""Characters that users paste by accident and cannot see, such as a non-breaking or zero-width space."""


def decode(data: bytes) -> str:
    """Decode a file in UTF-8, UTF-16 or UTF-32. PowerShell's ``>``, for example, writes UTF-16.

    The result has no byte-order mark, and its lines end in ``\\n``. Raises ValueError with the reason if the
    file is not text.
    """
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError:
        reason = "it is not a text file" if b"\0" in data else "it is not UTF-8 text; save it as UTF-8"
        raise ValueError(reason) from None
    if "\0" in text:
        raise ValueError("it is not a text file")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def is_unexpanded(value: str) -> bool:
    """Whether a value contains shell syntax that was meant to be expanded, such as ``${NAME}`` or ``$(cmd)``.

    Passwords often contain a dollar sign, so a bare ``$NAME`` is recognized only if it is the whole value and
    in capitals.
    """
    return _REFERENCE.search(value) is not None


def some_of(names: Iterable[str]) -> str:
    """List the first few names for a message, such as "a, b, c, d, e and 2 more"."""
    all_names = list(names)
    more = f" and {len(all_names) - _MAX_LISTED} more" if len(all_names) > _MAX_LISTED else ""
    return ", ".join(all_names[:_MAX_LISTED]) + more
