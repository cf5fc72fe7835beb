"""Selects the containers that one Traefik serves, as its Docker provider's ``constraints`` would.

The syntax follows Traefik 3.5's pkg/provider/constraints: ``Label(`key`, `value`)`` and
``LabelRegex(`key`, `pattern`)``, joined by ``!``, ``&&``, ``||`` and parentheses. A missing label is empty.
"""

import ast
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache

from tulle.errors import UserError
from tulle.resources.traefik import PREFIX, Labelled

LABEL = "tulle.constraints"
"""The label in which a Traefik container gives its constraints."""
MAX_LENGTH = 2000

_PROVIDERS = "docker", "swarm"
_TOKEN = re.compile(r"""`[^`]*`|"(?:\\.|[^"\\])*"|&&|\|\||[A-Za-z]+|\S""")
_AS_PYTHON = {"&&": "and", "||": "or", "!": "not", "(": "(", ")": ")", ",": ","}
_FUNCTIONS = "Label", "LabelRegex"
_FORM = "write it like Label(`zone`, `public`) && !LabelRegex(`stage`, `^test`)"

_Test = Callable[[Callable[[str], str]], bool]
"""A compiled expression. Its argument looks up a container's label, and it returns True for a match."""


class _UnknownLabel(Exception):
    """The container's host does not know this label yet."""


def is_label(key: str) -> bool:
    """Whether a key is ``LABEL``, or was probably meant to be."""
    return bool(re.match(r"tulle.*constr", key, re.IGNORECASE))


def constraints_of(
    labels: Mapping[str, str], command: Sequence[str], environment: Iterable[str]
) -> tuple[str, ...]:
    """The constraint expressions of a Traefik container.

    They come from its label, or else from the flags or environment variables for Traefik's Docker provider. A
    misspelt label applies too, because that Traefik would otherwise serve all containers.
    """
    if own := [value for key, value in labels.items() if is_label(key)]:
        return tuple(filter(None, map(str.strip, own)))
    names = [f"--providers.{provider}.constraints" for provider in _PROVIDERS]
    names += [f"traefik_providers_{provider}_constraints" for provider in _PROVIDERS]
    return tuple(
        filter(None, (value.strip() for name, value in _settings(command, environment) if name in names))
    )


def _settings(command: Sequence[str], environment: Iterable[str]) -> Iterator[tuple[str, str]]:
    """The flags and environment variables, each as (name in lower case, value)."""
    for word, following in zip(command, [*command[1:], ""], strict=False):
        name, has_value, value = word.partition("=")
        yield name.lower(), value if has_value else following
    for variable in environment:
        name, _, value = variable.partition("=")
        yield name.lower(), value


def check(expression: str) -> None:
    """Raise UserError unless this is a valid expression."""
    _compiled(expression)


def selects(expressions: Iterable[str], container: Labelled) -> bool:
    """Whether a container matches all expressions; False if one is invalid, or needs an unknown label."""

    def value_of(key: str) -> str:
        # ``labels`` has the ``traefik.*`` labels, and ``other_labels`` the rest, or None if it is unknown.
        if key in container.labels:
            return container.labels[key]
        if container.other_labels is None and not key.startswith(PREFIX):
            raise _UnknownLabel
        return (container.other_labels or {}).get(key, "")

    try:
        return all(_compiled(expression)(value_of) for expression in expressions)
    except UserError, _UnknownLabel:
        return False


@lru_cache(maxsize=64)
def _compiled(expression: str) -> _Test:
    """Compile an expression. Raises UserError.

    The expression is rewritten as Python and parsed by ``ast``, because ``not``, ``and`` and ``or`` have the
    same precedence as Traefik's ``!``, ``&&`` and ``||``.
    """
    if len(expression) > MAX_LENGTH:
        raise UserError(f"the expression is too long ({len(expression)} characters, limit {MAX_LENGTH})")
    try:
        tree = ast.parse(" ".join(map(_as_python, _TOKEN.findall(expression))), mode="eval")
        return _test(tree.body)
    except SyntaxError, ValueError, RecursionError, MemoryError:
        raise UserError(f"{expression[:200]!r} is not a valid expression; {_FORM}") from None


def _as_python(token: str) -> str:
    if len(token) > 1 and token[0] == "`":
        return repr(token[1:-1])
    if len(token) > 1 and token[0] == '"':
        # Resolve backslash escapes. ``unicode_escape`` reads Latin-1, so other characters are escaped first.
        return repr(token[1:-1].encode("latin-1", "backslashreplace").decode("unicode_escape"))
    if token not in (*_FUNCTIONS, *_AS_PYTHON):
        raise ValueError(token)
    return _AS_PYTHON.get(token, token)


def _test(node: ast.expr) -> _Test:
    match node:
        case ast.UnaryOp(ast.Not(), operand):
            inner = _test(operand)
            return lambda value_of: not inner(value_of)
        case ast.BoolOp(operator, operands):
            parts = list(map(_test, operands))
            combine = all if isinstance(operator, ast.And) else any
            return lambda value_of: combine(part(value_of) for part in parts)
        case ast.Call(ast.Name("Label"), [ast.Constant(str(key)), ast.Constant(str(value))]):
            return lambda value_of: value_of(key) == value
        case ast.Call(ast.Name("LabelRegex"), [ast.Constant(str(key)), ast.Constant(str(text))]):
            pattern = _pattern(text)
            return lambda value_of: pattern.search(value_of(key)) is not None
    raise ValueError(node)


def _pattern(text: str) -> re.Pattern[str]:
    if "[:" in text and ":]" in text:  # Python would read Go's [[:alpha:]] as another set
        raise UserError(f"the pattern {text[:200]!r} has a named class; write it like [a-z]")
    try:
        return re.compile(text, re.ASCII)
    except re.error as error:
        raise UserError(f"the pattern {text[:200]!r} is not valid: {error}") from None
