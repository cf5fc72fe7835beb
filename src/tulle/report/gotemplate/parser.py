"""Parses a Go template (``tulle report -f``) into a syntax tree, by recursive descent.

An *action* is what stands between ``{{`` and ``}}``. ``_Parser`` nests the actions into blocks, and
``_PipelineParser`` parses the tokens inside one action.
"""

import ast
import re
from collections.abc import Iterator
from typing import Any

from tulle.report.gotemplate.errors import TemplateError
from tulle.report.gotemplate.functions import FUNCTIONS
from tulle.report.gotemplate.lexer import Action, Token, lex
from tulle.report.gotemplate.nodes import (
    Block,
    Command,
    Dot,
    Fields,
    Function,
    Literal,
    Node,
    Operand,
    Pipeline,
    Print,
    Text,
    Variable,
)

MAX_DEPTH = 50
_BLOCKS = ("if", "with", "range")
_UNSUPPORTED = ("define", "template", "block", "break", "continue")
_CONSTANTS = {"true": True, "false": False, "nil": None}
_GO_ESCAPES = re.compile(
    r"\\(?:[abfnrtv\\'\"]|x[0-9a-fA-F]{2}|[0-7]{3}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|(.?))"
)
"""Matches each backslash escape in a string. Group 1 matches only if Go does not know the escape."""


def parse(template: str) -> tuple[Node, ...]:
    """The nodes of a template. Raises TemplateError."""
    return _Parser(template).template()


class _Parser:
    """Builds the block structure of a template (``if``, ``with``, ``range``) from its text and actions."""

    def __init__(self, template: str) -> None:
        self._pieces: Iterator[Text | Action] = lex(template)
        self._variables = [""]  # the variables in scope; "" is ``$``, which always exists
        self._depth = 0

    def template(self) -> tuple[Node, ...]:
        nodes, end = self._nodes()
        if end is not None:
            raise TemplateError(f"{{{{{end.tokens[0].text}}}}} stands outside of any block", end.line)
        return nodes

    def _nodes(self) -> tuple[tuple[Node, ...], Action | None]:
        """Parse up to the next ``end`` or ``else``. Returns the nodes and that action, or None at the end."""
        nodes: list[Node] = []
        for piece in self._pieces:
            if isinstance(piece, Text):
                if piece.text:
                    nodes.append(piece)
                continue
            first = piece.tokens[0] if piece.tokens else None
            if first is None:
                raise TemplateError("an action is empty", piece.line)
            if first.kind == "word" and first.text in ("end", "else"):
                return tuple(nodes), piece
            if first.kind == "word" and first.text in _UNSUPPORTED:
                raise TemplateError(f"{first.text} is not supported here", piece.line)
            if first.kind == "word" and first.text in _BLOCKS:
                nodes.append(self._block(first.text, piece, piece.tokens[1:]))
            else:
                nodes.append(Print(self._whole_pipeline(piece, piece.tokens)))
        return tuple(nodes), None

    def _block(self, kind: str, action: Action, header: tuple[Token, ...]) -> Block:
        """Parse a block up to its ``end``. ``header``: the tokens after the keyword in the opening action."""
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise TemplateError("blocks are nested too deeply", action.line)
        outer_count = len(self._variables)  # variables that the block defines end with it
        pipeline = self._whole_pipeline(action, header, is_range=kind == "range")
        body, end = self._nodes()
        otherwise: tuple[Node, ...] = ()
        if end is not None and end.tokens[0].text == "else":
            otherwise, end = self._otherwise(kind, end)
        if end is None:
            raise TemplateError(f"{{{{{kind}}}}} has no {{{{end}}}}", action.line)
        if end.tokens[0].text == "else":
            raise TemplateError(f"{{{{{kind}}}}} has more than one {{{{else}}}}", end.line)
        if len(end.tokens) > 1:
            raise TemplateError(f"unexpected {end.tokens[1].text!r} after {end.tokens[0].text}", end.line)
        del self._variables[outer_count:]
        self._depth -= 1
        return Block(kind, pipeline, body, otherwise)

    def _otherwise(self, kind: str, action: Action) -> tuple[tuple[Node, ...], Action | None]:
        """Parse the part after ``else``. Returns its nodes and the closing action, like ``_nodes``.

        ``else if`` and ``else with`` become a nested block, which shares its ``end`` with the outer block.
        """
        rest = action.tokens[1:]
        if not rest:
            return self._nodes()
        if rest[0].text != kind or kind == "range":
            raise TemplateError(f"unexpected {rest[0].text!r} after else", action.line)
        nested = self._block(kind, action, rest[1:])
        # ``nested`` has consumed the shared ``end``, so return a dummy action that closes the outer block.
        return (nested,), Action((rest[0],), action.line)

    def _whole_pipeline(self, action: Action, tokens: tuple[Token, ...], is_range: bool = False) -> Pipeline:
        """Parse ``tokens`` as one pipeline, and bring the variables that it declares into scope."""
        reader = _PipelineParser(tokens, action.line, self._variables)
        pipeline = reader.declaration(is_range)
        reader.expect_end()
        if pipeline.names and not pipeline.assign:
            self._variables += pipeline.names
        return pipeline


class _PipelineParser:
    """Parses the tokens of one action. ``names``: the variables that are in scope there."""

    def __init__(self, tokens: tuple[Token, ...], line: int, names: list[str]) -> None:
        self._tokens = tokens
        self._position = 0
        self._line = line
        self._variables = names
        self._depth = 0

    def declaration(self, is_range: bool) -> Pipeline:
        """Parse a pipeline that may begin by setting a variable. A ``range`` may set two."""
        # ``$i, $v := …`` has the shape ["$", ",", "$", ":="].
        shape = ["$" if token.kind == "variable" else token.text for token in self._tokens[:4]]
        if shape[:2] in (["$", ":="], ["$", "="]):
            self._position = 2
        elif is_range and shape in (["$", ",", "$", ":="], ["$", ",", "$", "="]):
            self._position = 4
        else:
            return self._pipeline()
        *targets, operator = self._tokens[: self._position]
        names = tuple(token.text[1:] for token in targets[::2])  # without the comma, and without "$"
        assign = operator.text == "="  # ":=" defines the variables instead
        if assign:
            for name in names:
                self._require_defined(name)
        return Pipeline(self._pipeline().commands, names, assign)

    def expect_end(self) -> None:
        if self._position < len(self._tokens):
            raise self._error(f"unexpected {self._tokens[self._position].text!r}")

    def _pipeline(self) -> Pipeline:
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise self._error("parentheses are nested too deeply")
        commands = [self._command()]
        while self._take("|"):
            commands.append(self._command())
        self._depth -= 1
        return Pipeline(tuple(commands))

    def _command(self) -> Command:
        words: list[Operand] = []
        while self._position < len(self._tokens) and self._tokens[self._position].text not in ("|", ")"):
            if words and not self._tokens[self._position].spaced:
                raise self._error(f"a space is missing before {self._tokens[self._position].text!r}")
            words.append(self._operand())
        if not words:
            raise self._error("a value is missing")
        return Command(tuple(words), self._line)

    def _operand(self) -> Operand:
        """Parse a value and the fields that directly follow it, such as ``$peer.Name``."""
        base = self._base()
        path: list[str] = []
        while self._position < len(self._tokens):
            token = self._tokens[self._position]
            if token.kind != "field" or token.spaced:
                break
            path.append(token.text[1:])
            self._position += 1
        return Fields(base, tuple(path)) if path else base

    def _base(self) -> Operand:
        token = self._tokens[self._position]
        self._position += 1
        if token.kind == "field":
            return Fields(Dot(), (token.text[1:],))
        if token.kind == "variable":
            return Variable(self._require_defined(token.text[1:]))
        if token.kind == "word":
            return self._word(token.text)
        if token.text == ".":
            return Dot()
        if token.text == "(":
            inner = self._pipeline()
            if not self._take(")"):
                raise self._error("a closing parenthesis is missing")
            return inner
        if token.kind in ("string", "raw", "char", "number"):
            return Literal(self._constant(token))
        raise self._error(f"unexpected {token.text!r}")

    def _word(self, word: str) -> Operand:
        if word in _CONSTANTS:
            return Literal(_CONSTANTS[word])
        if word not in FUNCTIONS:
            raise self._error(f"there is no function {word!r}; there are {', '.join(sorted(FUNCTIONS))}")
        return Function(word)

    def _constant(self, token: Token) -> Any:
        text = token.text
        if token.kind == "raw":
            return text[1:-1]
        if token.kind == "number":
            return self._number(text)
        for escape in _GO_ESCAPES.finditer(text[1:-1]):
            if escape[1] is not None:
                raise self._error(f"unknown escape {escape[0]!r} in {text}")
        try:
            value = ast.literal_eval(text)
        except ValueError, SyntaxError:
            raise self._error(f"{text} is not a string") from None
        if token.kind == "string":
            return value
        if len(value) != 1:
            raise self._error(f"{text} is not one character")
        return ord(value)

    def _number(self, text: str) -> int | float:
        integer = re.fullmatch(r"[+-]?(0[xX][0-9a-fA-F_]+|[0-9_]+)", text)
        octal = integer is not None and re.match(r"[+-]?0[0-9_]", text)
        base = 8 if octal else 0  # 0: Python reads the prefix, but it would refuse Go's octal form, as in 017
        try:
            return int(text, base) if integer else float(text)
        except ValueError:
            raise self._error(f"{text} is not a number") from None

    def _require_defined(self, name: str) -> str:
        if name not in self._variables:
            raise self._error(f"the variable ${name} is not defined")
        return name

    def _take(self, mark: str) -> bool:
        """Skip the next token if its text is ``mark``. Returns whether it was skipped."""
        matches = self._position < len(self._tokens) and self._tokens[self._position].text == mark
        if matches:
            self._position += 1
        return matches

    def _error(self, text: str) -> TemplateError:
        return TemplateError(text, self._line)
