"""Splits a Go template (``tulle report -f``) into plain text and actions, and each action into tokens.

An *action* is what stands between ``{{`` and ``}}``. A *trim mark* is the ``-`` in ``{{- `` or `` -}}``,
which removes the white space before or after the action.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from tulle.report.gotemplate.errors import TemplateError
from tulle.report.gotemplate.nodes import Text

MAX_LENGTH = 65_536

_OPEN = re.compile(r"\{\{(?P<trim>-(?=\s))?")
_COMMENT = re.compile(r"\s*/\*.*?\*/\s*?(?P<trim>(?<=\s)-)?\}\}", re.DOTALL)
_TOKEN = re.compile(
    r"""
      (?P<space>\s+)
    | (?P<string>"(?:[^"\\\n]|\\.)*")
    | (?P<raw>`[^`]*`)
    | (?P<char>'(?:[^'\\\n]|\\.)+')
    | (?P<number>[+-]?(?:0[xX][0-9a-fA-F_]+|(?:\d[\d_]*(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?))
    | (?P<field>\.[A-Za-z_]\w*)
    | (?P<variable>\$\w*)
    | (?P<word>[A-Za-z_]\w*)
    | (?P<declare>:=)
    | (?P<mark>[=|(),.])
    """,
    re.VERBOSE,
)


class Token(NamedTuple):
    """A part of an action. ``kind`` is a group's name in ``_TOKEN``. ``spaced``: white space precedes it."""

    kind: str
    text: str
    line: int
    spaced: bool


class Action(msgspec.Struct, frozen=True):
    """The tokens between ``{{`` and ``}}``."""

    tokens: tuple[Token, ...]
    line: int


def lex(template: str) -> Iterator[Text | Action]:
    """Split a template into text and actions, and apply trim marks. Raises TemplateError."""
    if len(template) > MAX_LENGTH:
        raise TemplateError(f"it is longer than {MAX_LENGTH} characters")
    position, trim = 0, False  # trim: the previous action ended with "-}}"
    while opening := _OPEN.search(template, position):
        text = template[position : opening.start()]
        text = text.lstrip() if trim else text
        yield Text(text.rstrip() if opening["trim"] else text)
        line = template.count("\n", 0, opening.start()) + 1
        comment = _COMMENT.match(template, opening.end())
        if comment:
            position, trim = comment.end(), bool(comment["trim"])
            continue
        tokens, position, trim = _action(template, opening.end(), line)
        yield Action(tokens, line)
    text = template[position:]
    yield Text(text.lstrip() if trim else text)


def _action(template: str, position: int, line: int) -> tuple[tuple[Token, ...], int, bool]:
    """Read an action from ``position``, which is after its ``{{``.

    Returns its tokens, the position after its ``}}``, and whether it ends with a trim mark.
    """
    tokens: list[Token] = []
    spaced = False
    while True:
        if template.startswith("}}", position):
            return tuple(tokens), position + 2, False
        if spaced and template.startswith("-}}", position):
            return tuple(tokens), position + 3, True
        match = _TOKEN.match(template, position)
        if match is None:
            if position >= len(template):
                raise TemplateError("an action is not closed with }}", line)
            raise TemplateError(f"unexpected {template[position]!r} in an action", line)
        kind = match.lastgroup or ""
        if kind != "space":
            tokens.append(Token(kind, match[0], line, spaced))
        spaced = kind == "space"
        line += match[0].count("\n")
        position = match.end()
