"""Splits the value of a label into its entries, as people write such lists in Compose files."""

import re

_COMMENT = re.compile(r"(?<![^\s,])#.*")


def without_comments(text: str) -> str:
    """Remove the ``#`` comments from a label's value, because YAML leaves them in a block scalar.

    As in YAML, a ``#`` inside a word does not start a comment.
    """
    return _COMMENT.sub("", text)


def split_entries(text: str) -> list[str]:
    """Split a label's value at commas and spaces.

    Quotation marks are stripped, because Compose leaves them in the value of ``- key="value"``.
    """
    words = (word.strip("\"'") for word in without_comments(text).replace(",", " ").split())
    return list(filter(None, words))
