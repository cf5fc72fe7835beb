"""The syntax tree of a Go template (``tulle report -f``)."""

from typing import Any

import msgspec


class Literal(msgspec.Struct, frozen=True):
    value: Any


class Variable(msgspec.Struct, frozen=True):
    """``$name``. The empty name is ``$``, the data that the template was called with."""

    name: str


class Dot(msgspec.Struct, frozen=True):
    """``.``, the current value of the surrounding block."""


class Function(msgspec.Struct, frozen=True):
    name: str


class Fields(msgspec.Struct, frozen=True):
    """``base.A.B``."""

    base: Operand
    path: tuple[str, ...]


class Command(msgspec.Struct, frozen=True):
    """One stage of a pipeline: a function and its arguments, or a single value."""

    words: tuple[Operand, ...]
    line: int


class Pipeline(msgspec.Struct, frozen=True):
    """``a | b | c``: each command's result becomes the last argument of the next command.

    ``names``: the variables that get the final result, as in ``$x := a | b``. ``assign``: these variables
    exist already (``=`` instead of ``:=``).
    """

    commands: tuple[Command, ...]
    names: tuple[str, ...] = ()
    assign: bool = False


Operand = Literal | Variable | Dot | Function | Fields | Pipeline


class Text(msgspec.Struct, frozen=True):
    """Text that is copied to the output."""

    text: str


class Print(msgspec.Struct, frozen=True):
    """Write the value of a pipeline, unless it sets a variable."""

    pipeline: Pipeline


class Block(msgspec.Struct, frozen=True):
    """An ``if``, ``with`` or ``range``, according to ``kind``. ``otherwise`` has the nodes after ``else``."""

    kind: str
    pipeline: Pipeline
    body: tuple[Node, ...]
    otherwise: tuple[Node, ...]


Node = Text | Print | Block
