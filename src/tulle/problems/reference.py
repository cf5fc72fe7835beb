"""Generates the manual's page of problem codes from the catalog.

Run ``python -m tulle.problems.reference > docs/reference/problems.md``.
"""

import textwrap

from tulle.problems.catalog import Code
from tulle.problems.causes import CAUSES

_INTRODUCTION = """\
<!-- Generated from problems/catalog.py by `python -m tulle.problems.reference`. Do not edit. -->
# Problem codes

`tulle status` prints each problem's code in brackets. Use the code to
[alert on a problem or ignore it](../troubleshooting.md#problems). Codes are stable; messages may change.

| Severity | Meaning |
|---|---|
| error | traffic or new containers fail |
| warning | something is degraded, or is not in effect |
| info | something that you may have intended, such as an open port or maintenance; it raises no alert |"""


def reference() -> str:
    """The page, with one heading and anchor for each code, in alphabetical order."""
    paragraphs = []
    for code in sorted(Code, key=str):
        paragraphs += [f"## {code}", f"**{code.severity.capitalize()}.** {code.meaning}", code.remedy]
        if code in CAUSES:
            links = ", ".join(f"[{cause}](#{cause})" for cause in CAUSES[code])
            paragraphs.append(f"Can follow from {links}.")
    wrapped = (textwrap.fill(paragraph, 120, break_on_hyphens=False) for paragraph in paragraphs)
    return "\n\n".join([_INTRODUCTION, *wrapped])


if __name__ == "__main__":
    print(reference())
