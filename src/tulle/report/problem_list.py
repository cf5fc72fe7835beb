"""Builds the report's list of problems, which ``status``, the metrics and the map read."""

from msgspec import structs

from tulle.control_characters import escape_line
from tulle.problems import Problem
from tulle.problems.causes import CAUSES
from tulle.report.ephemeral import without_ephemeral_hosts
from tulle.report.problems import find_problems
from tulle.report.schema import ProblemReport, Report

_CAUSES = {str(code): list(map(str, causes)) for code, causes in CAUSES.items()}


def problem_report(problem: Problem) -> ProblemReport:
    """Convert a problem to the form that the API and other hosts get, with control characters escaped."""
    return ProblemReport(
        code=str(problem.code),
        severity=problem.code.severity.value,
        text=escape_line(str(problem)),
        facts=escape_line(problem.facts.rstrip(".:") if problem.remedy else problem.facts),
        remedy=escape_line(problem.remedy or problem.code.remedy),
        hosts=list(problem.hosts),
        topic=problem.topic,
    )


def with_all_problems(report: Report) -> Report:
    """Complete the report's list of problems.

    The given report has only the problems that the daemon's components have reported. Their texts become
    ``warnings``. This function adds the problems that ``find_problems`` derives from the report's other
    fields, and gives each problem the index of its cause.
    """
    problems = [*report.problems, *map(problem_report, find_problems(without_ephemeral_hosts(report)))]
    with_causes = [structs.replace(problem, cause=_cause(problem, problems)) for problem in problems]
    warnings = [problem.text for problem in report.problems]
    return structs.replace(report, problems=with_causes, warnings=warnings)


def _cause(problem: ProblemReport, problems: list[ProblemReport]) -> int | None:
    """The index of the problem that most likely causes this problem; None if there is none.

    The candidates are the problems with a code that ``CAUSES`` lists for this problem's code. If this problem
    is about certain hosts, it has a cause only if each of these hosts appears in some candidate.
    """
    hosts = set(problem.hosts)
    candidates = [
        index
        for code in _CAUSES.get(problem.code, ())
        for index, other in enumerate(problems)
        if other.code == code and (not hosts or hosts.intersection(other.hosts))
    ]
    explained = {host for index in candidates for host in problems[index].hosts}
    return candidates[0] if candidates and hosts <= explained else None
