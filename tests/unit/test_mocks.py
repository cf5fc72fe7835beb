"""A new mock needs a ``spec``: without one it accepts any attribute, so a test passes after a rename.

Prefer real objects: the fixture ``rig`` for features, and ``testlib.stand_ins`` for plain arguments.
"""

import ast
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
OLDER_MOCKS = TESTS / "data/mocks_without_spec.txt"
MOCK_CLASSES = {"Mock", "MagicMock", "AsyncMock", "NonCallableMock", "NonCallableMagicMock"}


def lines_without_spec(source: str) -> list[int]:
    """The line of each mock that has no ``spec`` (its first argument), ``spec_set`` or ``wraps``."""
    if "Mock(" not in source:  # parsing all tests takes seconds
        return []
    return sorted(
        call.lineno
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call)
        and ast.unparse(call.func).rpartition(".")[2] in MOCK_CLASSES
        and not call.args
        and not any(keyword.arg in ("spec", "spec_set", "wraps") for keyword in call.keywords)
    )


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("Mock()", [1]),
        ("mock.AsyncMock(return_value=1)", [1]),
        ("Mock(Core,\n runner=MagicMock())", [2]),
        ("Mock(spec=Core), Mock(wraps=real), 'Mock()'", []),
    ],
)
def test_mocks_without_spec_are_found(source: str, lines: list[int]) -> None:
    assert lines_without_spec(source) == lines


def test_new_mocks_have_a_spec() -> None:
    rows = (line.split() for line in OLDER_MOCKS.read_text().splitlines() if not line.startswith("#"))
    allowed = {name: int(count) for name, count in rows}
    found = {
        str(path.relative_to(TESTS)): lines_without_spec(path.read_text()) for path in TESTS.rglob("*.py")
    }
    assert {name: lines for name, lines in found.items() if len(lines) > allowed.get(name, 0)} == {}
