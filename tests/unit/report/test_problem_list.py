"""The report's list of problems: their fields, and which are folded under a cause."""

import json

import pytest

from report.reports import recorded, troubled, with_problems
from tulle.problems import Code, Problem
from tulle.report.metrics import exposition
from tulle.report.schema import to_json
from tulle.report.tables import attention

ALIVE, DEAD = "02:00:00:00:00:02", "02:00:00:00:00:03"


def test_the_json_has_the_parts_of_a_problem() -> None:
    problem = Problem(Code.HOST_DRAINED, "h2 is drained.", "Undo that", (ALIVE,))
    report = json.loads(to_json(with_problems(recorded("peer-dead"), problem)))
    assert report["Warnings"] == ["h2 is drained. Undo that"], "without derived problems, as released"
    assert report["Problems"][0] == {
        "Code": "host-drained",
        "Severity": "info",
        "Text": "h2 is drained. Undo that",
        "Facts": "h2 is drained",
        "Remedy": "Undo that",
        "Hosts": [ALIVE],
        "Topic": "",
        "Cause": None,
    }


def test_the_catalog_has_the_default_remedy() -> None:
    (problem,) = with_problems(recorded("three-peers"), Problem(Code.DOCKER_HUNG, "it hangs")).problems
    assert (problem.text, problem.remedy) == ("it hangs", Code.DOCKER_HUNG.remedy)


@pytest.mark.parametrize(("hosts", "cause"), [((DEAD,), 1), ((ALIVE,), None), ((ALIVE, DEAD), None)])
@pytest.mark.parametrize("code", [Code.GATEWAY_DOWN, Code.REMOVAL_BLOCKED])
def test_a_cause_must_explain_all_hosts_of_a_problem(
    code: Code, hosts: tuple[str, ...], cause: int | None
) -> None:
    report = with_problems(recorded("peer-dead"), Problem(code, "facts", hosts=hosts))
    assert [problem.cause for problem in report.problems] == [cause, None]


def test_status_lists_a_consequence_under_the_problem_of_its_host() -> None:
    report = with_problems(
        recorded("three-peers"),
        Problem(Code.GATEWAY_DRAINED, "failed over", hosts=(DEAD,)),
        Problem(Code.HOST_DRAINED, "h2", hosts=(ALIVE,)),
        Problem(Code.HOST_DRAINED, "h3", hosts=(DEAD,)),
    )
    assert attention(report).splitlines()[2:] == [
        " * h2 [host-drained]",
        " * h3 [host-drained]",
        "   * failed over [gateway-drained]",
    ]


def test_the_metric_counts_each_code_even_if_it_is_folded() -> None:
    drains = (Problem(Code.HOST_DRAINED, host) for host in ("h2", "h3"))
    samples = exposition(with_problems(troubled(), *drains)).decode().splitlines()
    assert 'tulle_problem{code="host-drained",severity="info"} 2.0' in samples
    assert 'tulle_problem{code="addresses-exhausted",severity="error"} 1.0' in samples
    assert "tulle_problems 7.0" in samples
