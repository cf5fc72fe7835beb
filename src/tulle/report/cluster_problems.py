"""Merges the problems of all hosts into one list, in which each problem appears once.

Many hosts can report the same problem, each in its own words: all see that h3 is unreachable, and both ends
see that their path is slow. So each problem has *subjects*, such as "h3 has failed", and a problem without a
new subject is a repetition.
"""

from collections.abc import Hashable, Mapping, Sequence

from msgspec import structs

from tulle.problems import Code
from tulle.problems.causes import HOST_FAILED
from tulle.report.schema import ClusterProblem, ProblemReport

_HOST_FAILED = {str(code) for code in HOST_FAILED}
_ABOUT_HOSTS = _HOST_FAILED | {
    str(code) for code in (Code.ADDRESSES_STRANDED, Code.HOST_DRAINED, Code.MEMBER_OUTDATED)
}
"""The codes that describe the hosts in ``Problem.hosts``, whichever host reports them."""
_ABOUT_PATHS = {
    str(code)
    for code in (
        Code.DNS_DOMAIN_MISMATCH,
        Code.GOSSIP_STALLED,
        Code.PATH_BLOCKED,
        Code.TRANSPORT_DEGRADED,
    )
}
"""The codes that describe what lies between the reporting host and each host in ``Problem.hosts``."""

UNKNOWN_HOSTS = ["unknown"]
"""``ProblemReport.hosts`` of a problem from version 0.15, which does not send that field."""


def merge_problems(by_host: Mapping[str, Sequence[ProblemReport]]) -> list[ClusterProblem]:
    """One list from the problems of each peer ID. Of a repeated problem, the first host's words are kept,
    unless another host knows more.
    """
    merged: list[ClusterProblem] = []
    index_of: dict[Hashable, int] = {}  # for each subject, the first problem in ``merged`` that has it
    for host, problems in by_host.items():
        first_new, indexes = len(merged), []  # ``indexes``: where each of this host's problems is listed
        new_subjects: dict[Hashable, int] = {}  # kept apart, because a host does not repeat itself
        for problem in problems:
            subjects = _subjects(host, problem)
            if all(subject in index_of for subject in subjects):
                repeated = sorted({index_of[subject] for subject in subjects})
            elif problem.hosts == UNKNOWN_HOSTS and (guess := _guess(problem, index_of)) is not None:
                repeated = [guess]
            else:
                repeated = [len(merged)]
                merged.append(_listed(problem))
                new_subjects = dict.fromkeys([*subjects, _kind(problem)], repeated[0]) | new_subjects
            indexes.append(repeated[0])
            for index in repeated:
                if _is_more_specific(problem, merged[index]):
                    reported_by = list(dict.fromkeys([host, *merged[index].reported_by]))
                    merged[index] = structs.replace(_listed(problem), reported_by=reported_by)
                elif host not in merged[index].reported_by:
                    merged[index].reported_by.append(host)
        index_of = new_subjects | index_of
        for problem, index in zip(problems, indexes, strict=True):
            if index >= first_new and _has_valid_cause(problem, problems):
                merged[index] = structs.replace(merged[index], cause=indexes[problem.cause or 0])
    return merged


def _listed(problem: ProblemReport) -> ClusterProblem:
    hosts = [] if problem.hosts == UNKNOWN_HOSTS else problem.hosts
    return ClusterProblem(**structs.asdict(structs.replace(problem, hosts=hosts, cause=None)), reported_by=[])


def _is_more_specific(problem: ProblemReport, listed: ProblemReport) -> bool:
    """Only the hosts that dial a failed host find out that its machine responds."""
    is_about_daemon = problem.code in (str(Code.DAEMON_UNREACHABLE), str(Code.DAEMON_HUNG))
    return is_about_daemon and listed.code == str(Code.HOST_UNREACHABLE) and listed.hosts == problem.hosts


def _kind(problem: ProblemReport) -> str:
    """The problem's code. The codes for a failed host count as one, because hosts have different evidence."""
    return "host failed" if problem.code in _HOST_FAILED else problem.code


def _subjects(host: str, problem: ProblemReport) -> list[Hashable]:
    kind = _kind(problem)
    if problem.topic:
        return [(kind, problem.topic)]
    if problem.hosts and problem.hosts != UNKNOWN_HOSTS:
        if problem.code in _ABOUT_HOSTS:
            return [(kind, other) for other in problem.hosts]
        if problem.code in _ABOUT_PATHS:
            return [(kind, frozenset((host, other))) for other in problem.hosts]
    return [(kind, problem.text)]


def _guess(problem: ProblemReport, index_of: Mapping[Hashable, int]) -> int | None:
    """The problem that a host with version 0.15 most likely repeats."""
    return index_of.get(_kind(problem)) if problem.code in _ABOUT_HOSTS else None


def _has_valid_cause(problem: ProblemReport, problems: Sequence[ProblemReport]) -> bool:
    """Whether its chain of causes ends. Another host's list may have a cycle, which would hide problems."""
    cause = problem.cause
    for _ in problems:
        if cause is None or not 0 <= cause < len(problems):
            return False
        if (cause := problems[cause].cause) is None:
            return True
    return False
