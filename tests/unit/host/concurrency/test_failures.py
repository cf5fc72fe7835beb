"""Failures stay in ``status`` until they are resolved."""

import pytest

from testlib.problem_codes import provoked_alone
from tulle.host.concurrency import failures
from tulle.problems import Code, Problem


def test_a_failure_is_logged_once_and_listed_until_it_is_resolved(caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(2):
        failures.report("routes", Code.REPAIR_FAILED, "no routes", OSError("no memory"), "add some")
    assert provoked_alone(Code.REPAIR_FAILED, failures.problems()) == "no routes: no memory; add some"
    assert len(caplog.records) == 1
    assert failures.problems([Problem(Code.STATE_UNWRITABLE, "the state has no memory")]) == []
    failures.resolved("routes")
    assert failures.problems() == []


def test_the_failures_of_a_container_end_with_it() -> None:
    for container in ("web", "db", ""):
        failures.report(
            "name", Code.SETTING_UNAPPLIED, f"no name for {container!r}", "too long", of=container
        )
    assert len(failures.problems(exists=lambda container: container == "web")) == 2
    failures.forget("web")
    failures.forget("")
    assert [problem.facts for problem in failures.problems()] == [
        "no name for 'db': too long",
        "no name for '': too long",
    ]
