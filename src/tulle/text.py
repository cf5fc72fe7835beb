"""Helpers for text: decodes files as editors and shells save them, recognizes what users put into a value by
mistake, and shortens lists for messages.
"""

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


def decode(data: bytes) -> str:
    """The text of a file in UTF-8, UTF-16 or UTF-32, without a byte-order mark, with lines that end in
    ``\\n``. PowerShell's ``>``, for example, writes UTF-16.

    Raises ValueError with the reason if it is not text.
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
    """Whether a value has a shell's reference to a variable or a command, such as ``${NAME}``.

    ``$NAME`` must be the whole value, and in capitals, because passwords often contain a dollar sign.
    """
    return _REFERENCE.search(value) is not None


def some_of(names: Iterable[str]) -> str:
    """For messages: the first of these names, and how many more there are."""
    all_names = list(names)
    more = f" and {len(all_names) - _MAX_LISTED} more" if len(all_names) > _MAX_LISTED else ""
    return ", ".join(all_names[:_MAX_LISTED]) + more
