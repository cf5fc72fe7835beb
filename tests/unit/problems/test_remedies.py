"""A test runs the commands of each problem code and of `trace`. These rules read the source."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tulle.problems import Code

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
SOURCE = ROOT / "src/tulle"
TRACE = "trace/*.py", "features/trace/*.py", "core/containers/lookup.py"

PROGRAMS = "tulle|weave|docker|podman|kubectl|crictl|systemctl|sysctl|firewall-cmd|iptables|nft|nmcli|ip|sed"
COMMAND = re.compile(rf"(?:`|^(?=\w+ (?:attach|network|label) ))((?:{PROGRAMS}) [^`]+)")
READ_ONLY = re.compile(r"\b(status|report|logs|trace|ls|ps|pods|list|get|inspect|describe)( |$)|route$")
FOLLOWED = re.compile(r"^[^#\n]*\bfollowed\(\s*Code\.(\w+)", re.MULTILINE)

FOLLOWED_WITHOUT_HELPER = {
    Code.ROUTE_CONFLICT: "e2e/status/test_advice.py::test_the_remedy_of_a_route_conflict",
    Code.SAVED_FIREWALL_OPEN: (
        "netns/firewalls/test_firewall_explicit_rules.py::test_a_rule_without_its_condition"
    ),
    Code.FIREWALL_RULE_BLOCKS: "systems/install/test_resolved.py::test_older_versions_behind_the_firewall",
    Code.FORWARDING_BLOCKED: "systems/install/test_firewalld.py::test_it_works_as_installed",
    Code.KUBE_NETWORK_UNAVAILABLE: "systems/kubernetes/test_3_ordinary_nodes.py::test_failures_that_tulle",
}

UNTESTED = {
    Code.MTU_TOO_LARGE: (
        "the problem needs kernel WireGuard and `tulle set` needs systemd, and no lab has both."
        " test_wireguard.py restarts with the printed MTU, and test_installed_advice.py runs `set --mtu`"
    ),
    Code.KUBE_POD_UNKNOWN: "neither Debian 12 nor conda-forge has `crictl`, and the lab builds no Go source",
}
"""The remedies that the lab cannot run, with the reason."""


def commands_in(text: str) -> set[str]:
    """The commands that change something."""
    return {command for command in COMMAND.findall(text) if not READ_ONLY.search(command)}


def messages(node: ast.AST) -> Iterator[str]:
    """The strings in this code, except docstrings and the texts of exceptions."""
    match node:
        case ast.Raise() | ast.Expr(value=ast.Constant()):
            return
        case ast.Constant(value=str(text)):
            yield text
        case ast.JoinedStr(values=parts):
            texts = (
                str(part.value) if isinstance(part, ast.Constant) else ast.unparse(part) for part in parts
            )
            yield re.sub(r"\{[^}]*\.engine\b[^}]*\}", "docker", "".join(texts))
        case _:
            for child in ast.iter_child_nodes(node):
                yield from messages(child)


def printed_commands(module: ast.Module) -> Iterator[tuple[Code, str]]:
    """The commands in calls that have a code as an argument, and in the variables that these calls use."""
    for scope in ast.walk(module):
        if not isinstance(scope, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        nodes = list(ast.walk(scope))
        for call in (node for node in nodes if isinstance(node, ast.Call)):
            attributes = (node for node in call.args if isinstance(node, ast.Attribute))
            for code in (Code[node.attr] for node in attributes if ast.unparse(node.value) == "Code"):
                for text in texts_of(call, [*module.body, *nodes]):
                    yield from ((code, command) for command in commands_in(text))


def texts_of(expression: ast.expr, scope: list[ast.AST]) -> Iterator[str]:
    """Its own strings, and those of the latest assignment to each of its variables."""
    yield from messages(expression)
    earlier = [
        node for node in scope if isinstance(node, ast.Assign) and node.value.lineno < expression.lineno
    ]
    earlier.sort(key=lambda node: node.lineno)
    values = {name: node.value for node in earlier for name in names(node.targets[0])}
    for name in names(expression) & values.keys():
        if not isinstance(values[name], ast.Dict):  # most entries of a table are for other messages
            yield from texts_of(values[name], scope)


def names(tree: ast.AST) -> set[str]:
    return {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)} - {"self"}


def sources(directory: Path, pattern: str, containing: str = "") -> list[str]:
    return [text for path in directory.glob(pattern) if containing in (text := path.read_text())]


def test_each_code_with_a_command_is_followed() -> None:
    commands = {code: command for code in Code for command in commands_in(code.remedy)}
    for source in sources(SOURCE, "**/*.py", "Code."):
        commands.update(printed_commands(ast.parse(source)))
    tests = sources(ROOT / "tests", "**/test_*.py", "followed(")
    followed = {Code[name] for source in tests for name in FOLLOWED.findall(source)}
    for code, test in FOLLOWED_WITHOUT_HELPER.items():
        file, name = test.split("::")
        assert f"def {name}" in (ROOT / "tests" / file).read_text()
        followed.add(code)
    missing = {str(code): commands[code] for code in commands.keys() - followed - UNTESTED.keys()}
    assert not missing, f"run {missing} in a test, with followed() from testlib/advice.py"
    assert not followed & UNTESTED.keys()


def test_each_command_of_trace_is_followed() -> None:
    modules = (ast.parse(source) for pattern in TRACE for source in sources(SOURCE, pattern))
    commands = {command for module in modules for text in messages(module) for command in commands_in(text)}
    tests = "\n".join(sources(ROOT / "tests", "**/test_*advice.py", "followed_trace("))
    followed = re.findall(rf'\.run\(.*?, "((?:{PROGRAMS}) [^"]+)"', tests)
    missing = [command for command in commands if not command.startswith(tuple(followed))]
    assert commands
    assert not missing, f"run {missing} in a test, with followed_trace() from testlib/advice.py"
