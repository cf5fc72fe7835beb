"""Decodes text files as editors save them: UTF-8 or UTF-16, with or without a byte-order mark, or UTF-32
with one.
"""

import codecs
import re

INVISIBLE = re.compile("[\u00a0\u00ad\u200b\u2028\u2060\ufeff]")
_MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # before UTF-16, whose mark it begins with
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


def decode(data: bytes) -> str:
    """The text of a file, without its byte-order mark, with lines that end in ``\\n``.

    Raises ValueError with the reason if it is not text.
    """
    mark, encoding = next((mark for mark in _MARKS if data.startswith(mark[0])), (b"", _unmarked(data)))
    try:
        text = data[len(mark) :].decode(encoding)
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8 text; save it as UTF-8") from None
    if "\0" in text:
        raise ValueError("it is not a text file")
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _unmarked(data: bytes) -> str:
    """The encoding of a file without a mark. In UTF-16, one byte of each ASCII character is zero."""
    if len(data) % 2 == 0 and data[1:2] == b"\0" != data[:1]:
        return "utf-16-le"
    if len(data) % 2 == 0 and data[:1] == b"\0" != data[1:2]:
        return "utf-16-be"
    return "utf-8"
