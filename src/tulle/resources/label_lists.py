"""Splits the value of a label into its entries, as people write such lists in Compose files."""

import re

_COMMENT = re.compile(r"(?<![^\s,])#.*")


def without_comments(text: str) -> str:
    """YAML keeps the comments in a block scalar. As in YAML, a ``#`` inside a word begins none."""
    return _COMMENT.sub("", text)


def split_entries(text: str) -> list[str]:
    """Commas or spaces separate the entries. Compose's form ``- key="value"`` keeps the quotation marks."""
    words = (word.strip("\"'") for word in without_comments(text).replace(",", " ").split())
    return list(filter(None, words))
