"""Follows the advice of ``status`` and ``trace``. ``unit/problems/test_remedies.py`` requires that."""

import json
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlencode

from lab import Host, wait_until
from lab.engines import Engine
from lab.namespace import Namespace
from testlib.problem_codes import provoked
from tulle.problems import Code

Shell = Namespace | Engine | Callable[[str], Any]
"""Where a command line is entered."""


class Advice:
    """A message with commands in backticks."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.was_followed = False

    def run(self, shell: Shell, start: str, **placeholders: object) -> str:
        """Run each command that begins with ``start``, and return the last output.

        Only placeholders such as ``ADDRESS`` are replaced.
        """
        spans = dict.fromkeys(re.findall("`([^`]+)`", self.text))
        commands = [span for span in spans if span.startswith(start)]
        assert commands, f"no `{start}` in: {self.text}"
        for command in commands:
            filled = re.sub(r"\b[A-Z]+\b", lambda word: str(placeholders.get(word[0], word[0])), command)
            output = enter(shell, filled)
        self.was_followed = True
        return output


def enter(shell: Shell, command: str) -> str:
    """Run a command line that must succeed."""
    program, *arguments = shlex.split(command)
    if isinstance(shell, Engine):
        assert program == "docker", command
        return shell.docker(*arguments).stdout
    if isinstance(shell, Host) and program == "tulle":
        return shell.tulle(*arguments, timeout=180)
    if isinstance(shell, Namespace):
        return shell.run("sh", "-ec", command).stdout
    return str(shell(command))


@contextmanager
def followed(
    code: Code, report: Callable[[], Any], about: str = "", timeout: float = 60, from_manual: bool = False
) -> Iterator[Advice]:
    """Wait for a problem that mentions ``about``. The block runs its commands, and the code must disappear.

    ``report`` returns a daemon's JSON report. ``from_manual``: take the commands from the manual's entry,
    because ``status`` advises no removal of a host in the first minutes of its absence.
    """

    def message() -> str:
        current = report()
        assert about in provoked(code, current), current["Problems"]
        problems = (problem for problem in current["Problems"] if problem["Code"] == str(code))
        return "\n".join(f"{problem['Facts']}; {problem['Remedy']}" for problem in problems)

    def has_ended() -> bool:
        remaining = [problem["Text"] for problem in report()["Problems"] if problem["Code"] == str(code)]
        assert not remaining, remaining
        return True

    printed = wait_until(message, timeout, f"{code} is reported", interval=0.25)
    advice = Advice(code.remedy if from_manual else printed)
    yield advice
    assert advice.was_followed, advice.text
    wait_until(has_ended, timeout, f"{code} ends")


@contextmanager
def followed_trace(
    host: Host, start: object, end: object, verdict: str, port: int | None = None
) -> Iterator[Advice]:
    """Wait for a verdict. The block runs its commands, and the trace must then reach its end without it."""
    query = urlencode({"from": start, "to": end} | ({"port": port} if port else {}))

    def trace() -> Any:
        status, text = host.http("GET", f"/trace?{query}")
        assert status == 200, text
        return json.loads(text)

    def message() -> str:
        steps = trace()["steps"]
        lines = [step["advice"] for step in steps if verdict in step["text"]]
        assert lines, steps
        return "\n".join(lines)

    def has_ended() -> bool:
        result = trace()
        assert result["reached"], result["steps"]
        assert not any(verdict in step["text"] for step in result["steps"]), result["steps"]
        return True

    # Hosts limit the rate of trace requests.
    advice = Advice(wait_until(message, 60, verdict, interval=1))
    yield advice
    assert advice.was_followed, advice.text
    wait_until(has_ended, 60, f"{start} reaches {end}", interval=1)
