"""Builds the report's list of problems, which ``status``, the metrics and the map read."""

from msgspec import structs

from tulle.problems import Problem
from tulle.report.problems import find_problems
from tulle.report.schema import ProblemReport, Report


def problem_report(problem: Problem) -> ProblemReport:
    return ProblemReport(
        code=str(problem.code),
        severity=problem.code.severity.value,
        text=str(problem),
        facts=problem.facts.rstrip(".:") if problem.remedy else problem.facts,
        remedy=problem.remedy or problem.code.remedy,
        hosts=list(problem.hosts),
    )


def with_all_problems(report: Report) -> Report:
    """Add the derived problems to a report that has only those of the daemon's components."""
    problems = [*report.problems, *map(problem_report, find_problems(report))]
    return structs.replace(report, problems=problems, warnings=[problem.text for problem in report.problems])
