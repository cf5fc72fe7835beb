"""The syntax of all options that take a list."""

import re
from collections.abc import Iterable

_SPACED_RANGE = re.compile(r"(?<=\d)\s*-\s*(?=\d)")


def split_list(values: str | Iterable[str]) -> tuple[str, ...]:
    """Split a list option, which users may repeat, or separate by commas or spaces. Duplicates are dropped.

    A range with spaces, such as ``80 - 90``, is one item.
    """
    text = values if isinstance(values, str) else " ".join(values)
    return tuple(dict.fromkeys(_SPACED_RANGE.sub("-", text).replace(",", " ").split()))
