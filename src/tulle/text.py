"""Decodes text files as editors and shells save them. PowerShell's ``>``, for example, writes UTF-16."""

import json
import re

INVISIBLE = re.compile("[\u00a0\u00ad\u200b\u2028\u2060\ufeff]")


def decode(data: bytes) -> str:
    """The text of a file in UTF-8, UTF-16 or UTF-32, without a byte-order mark, with lines that end in
    ``\\n``.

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
