"""Executes a parsed Go template (``tulle report -f``) on the report's data.

Templates come from users, so CPU time and output are limited. CPU time is counted in steps: each node,
command and loop iteration costs one. The parameter ``dot`` is always the current value of ``.`` in the
template.
"""

import inspect
from collections.abc import Iterable, Sequence
from typing import Any

from tulle.report.gotemplate.errors import TemplateError
from tulle.report.gotemplate.functions import FUNCTIONS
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
from tulle.report.gotemplate.values import is_struct, kind, show

MAX_STEPS = 500_000
CHARACTERS_PER_STEP = 50
"""A function that returns a string costs one more step for this many characters."""
MAX_OUTPUT = 16 * 1024 * 1024
_NOTHING = object()
"""The piped value of a pipeline's first command. None cannot serve, because it is Go's nil."""
_SIGNATURES = {name: inspect.signature(function) for name, function in FUNCTIONS.items()}


class Renderer:
    """Executes one template. ``_steps`` and ``_room`` are the remaining budgets of CPU time and output."""

    def __init__(self, data: Any) -> None:
        self._data = data
        self._variables: list[tuple[str, Any]] = [("", data)]  # a stack; "" is the variable `$`
        self._output: list[str] = []
        self._room = MAX_OUTPUT
        self._steps = MAX_STEPS

    def render(self, nodes: Sequence[Node]) -> str:
        """Return the output. Raises TemplateError."""
        self._nodes(nodes, self._data)
        return "".join(self._output)

    def _nodes(self, nodes: Sequence[Node], dot: Any) -> None:
        for node in nodes:
            self._step()
            if isinstance(node, Text):
                self._write(node.text)
            elif isinstance(node, Print):
                value = self._pipeline(node.pipeline, dot)
                if not node.pipeline.names:
                    self._write(show(value))
                else:
                    self._set(node.pipeline, node.pipeline.names, [value])
            else:
                outer_count = len(self._variables)  # a block's variables end with it
                self._block(node, dot)
                del self._variables[outer_count:]

    def _block(self, block: Block, dot: Any) -> None:
        value = self._pipeline(block.pipeline, dot)
        if block.kind == "range":
            self._range(block, value, dot)
            return
        if block.pipeline.names:
            self._set(block.pipeline, block.pipeline.names, [value])
        if value:
            self._nodes(block.body, value if block.kind == "with" else dot)
        else:
            self._nodes(block.otherwise, dot)

    def _range(self, block: Block, value: Any, dot: Any) -> None:
        items = list(_items(value))
        names = block.pipeline.names
        for key, item in items:
            self._step()
            outer_count = len(self._variables)
            if names:
                self._set(block.pipeline, names, [key, item] if len(names) == 2 else [item])
            self._nodes(block.body, item)
            del self._variables[outer_count:]
        if not items:
            self._nodes(block.otherwise, dot)

    def _set(self, pipeline: Pipeline, names: Iterable[str], values: Iterable[Any]) -> None:
        """Declare or assign these variables, as the pipeline's operator says."""
        for name, value in zip(names, values, strict=True):
            if not pipeline.assign:  # `:=` declares, and `=` assigns
                self._variables.append((name, value))
                continue
            place = max(index for index, (declared, _) in enumerate(self._variables) if declared == name)
            self._variables[place] = (name, value)

    def _pipeline(self, pipeline: Pipeline, dot: Any) -> Any:
        value: Any = _NOTHING
        for command in pipeline.commands:
            value = self._command(command, dot, value)
        return value

    def _command(self, command: Command, dot: Any, piped: Any) -> Any:
        """Evaluate a command. ``piped`` is the previous command's result, which becomes the last argument."""
        self._step()
        first, *rest = command.words
        if not isinstance(first, Function):
            if rest or piped is not _NOTHING:
                raise TemplateError("a value that is not a function cannot take arguments", command.line)
            return self._operand(first, dot, command.line)
        values = [self._operand(word, dot, command.line) for word in rest]
        if piped is not _NOTHING:
            values.append(piped)
        return self._call(first.name, values, command.line)

    def _operand(self, operand: Operand, dot: Any, line: int) -> Any:
        match operand:
            case Literal(value):
                return value
            case Dot():
                return dot
            case Variable(name):
                return next(value for declared, value in reversed(self._variables) if declared == name)
            case Fields(base, path):
                value = self._operand(base, dot, line)
                for name in path:
                    value = _field(value, name, line)
                return value
            case Function(name):
                return self._call(name, [], line)
            case Pipeline():
                return self._pipeline(operand, dot)

    def _call(self, name: str, values: list[Any], line: int) -> Any:
        function = FUNCTIONS[name]
        try:
            _SIGNATURES[name].bind(*values)
        except TypeError:
            raise TemplateError(f"{name} cannot take {len(values)} arguments", line) from None
        result = function(*values)
        self._step(len(result) // CHARACTERS_PER_STEP if isinstance(result, str) else 0)
        return result

    def _step(self, count: int = 1) -> None:
        self._steps -= count
        if self._steps < 0:
            raise TemplateError("it takes too much work; use the JSON report and a program instead")

    def _write(self, text: str) -> None:
        self._room -= len(text)
        if self._room < 0:
            raise TemplateError("its output is too long; use the JSON report and a program instead")
        self._output.append(text)


def _items(value: Any) -> Iterable[tuple[Any, Any]]:
    """The pairs of index or key, and element, that ``range`` visits."""
    if value is None:
        return ()
    if isinstance(value, list):
        return enumerate(value)
    if isinstance(value, dict) and not is_struct(value):
        return sorted(value.items())
    raise TemplateError(f"range over {kind(value)}; only lists and maps have parts")


def _field(value: Any, name: str, line: int) -> Any:
    """A field of a struct, which must exist, or the entry of a map, which is nil if missing."""
    if isinstance(value, dict):
        if name in value or not is_struct(value):
            return value.get(name)
        raise TemplateError(f"there is no field {name}; there are {', '.join(value)}", line)
    raise TemplateError(f"{kind(value)} has no field {name}", line)
