"""Merges the problems of all hosts into one list, in which each problem appears once.

Many hosts can report the same problem, each in its own words: all hosts see that h3 is unreachable, and both
ends of a path see that it is slow. So problems are compared by their *subjects*, such as "h3 has failed" or
"the path between h1 and h2 is slow". A problem about several hosts has several subjects. If all subjects of a
problem are already listed, the problem is a repetition, and its host is only added to ``reported_by`` of the
listed problems.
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


def merge_problems(by_host: Mapping[str, Sequence[ProblemReport]]) -> list[ClusterProblem]:
    """Merge the hosts' lists of problems, which are keyed by peer ID.

    A repeated problem keeps the text of the first host that reports it, unless a later host knows a more
    specific cause.
    """
    merger = _Merger()
    for host, problems in by_host.items():
        merger.add(host, problems)
    return merger.merged


class _Merger:
    """Builds the list ``merged``, one host at a time."""

    def __init__(self) -> None:
        self.merged: list[ClusterProblem] = []
        self._index_of: dict[Hashable, int] = {}
        """For each subject, the index of the first problem in ``merged`` that has it."""

    def add(self, host: str, problems: Sequence[ProblemReport]) -> None:
        """Add all problems of one host. They are compared only with earlier hosts' problems."""
        first_new = len(self.merged)
        indexes = [self._place(host, problem) for problem in problems]  # where each is in ``merged``
        for problem, index in zip(problems, indexes, strict=True):
            if index < first_new:  # a repetition
                continue
            for subject in _subjects(host, problem):
                self._index_of.setdefault(subject, index)
            # ``cause`` is the index of the problem from which this one follows. Translate it for ``merged``.
            if problem.cause is not None and _has_valid_cause(problem, problems):
                self.merged[index] = structs.replace(self.merged[index], cause=indexes[problem.cause])

    def _place(self, host: str, problem: ProblemReport) -> int:
        """Append the problem, or add the host to the problems that it repeats. Returns the problem's index in
        ``merged``; for a repetition, the index of the first problem that it repeats.
        """
        if not (repeated := self._repeated(host, problem)):
            self.merged.append(_listed(problem, [host]))
            return len(self.merged) - 1
        for index in repeated:
            listed = self.merged[index]
            if _is_more_specific(problem, listed):
                self.merged[index] = _listed(problem, list(dict.fromkeys([host, *listed.reported_by])))
            elif host not in listed.reported_by:
                listed.reported_by.append(host)
        return repeated[0]

    def _repeated(self, host: str, problem: ProblemReport) -> list[int]:
        """The indexes of the listed problems that cover this problem's subjects; empty if one is new."""
        subjects = _subjects(host, problem)
        if not all(subject in self._index_of for subject in subjects):
            return []
        return sorted({self._index_of[subject] for subject in subjects})


def _listed(problem: ProblemReport, reported_by: list[str]) -> ClusterProblem:
    """Convert a host's problem for the merged list. ``cause`` is dropped: it indexes the host's own list."""
    fields = structs.asdict(structs.replace(problem, cause=None))
    return ClusterProblem(**fields, reported_by=reported_by)


def _is_more_specific(problem: ProblemReport, listed: ProblemReport) -> bool:
    """Whether ``problem`` says why a host is unreachable, while ``listed`` only says that it is.

    Only the hosts that dial the failed host learn that its machine responds, or why it refuses connections.
    """
    codes = Code.DAEMON_UNREACHABLE, Code.DAEMON_HUNG, Code.CONNECTION_REFUSED
    has_cause = problem.code in map(str, codes)
    return has_cause and listed.code == str(Code.HOST_UNREACHABLE) and listed.hosts == problem.hosts


def _kind(problem: ProblemReport) -> str:
    """The problem's code. All codes for a failed host are one kind, because each host has other evidence."""
    return "host failed" if problem.code in _HOST_FAILED else problem.code


def _subjects(host: str, problem: ProblemReport) -> list[Hashable]:
    """What the problem that ``host`` reports is about, as keys that are equal on all hosts that see it."""
    kind = _kind(problem)
    if problem.topic:  # the problem states its own subject, such as a network's name
        return [(kind, problem.topic)]
    if problem.hosts:
        if problem.code in _ABOUT_HOSTS:
            return [(kind, other) for other in problem.hosts]
        if problem.code in _ABOUT_PATHS:
            return [(kind, frozenset((host, other))) for other in problem.hosts]
    return [(kind, problem.text)]


def _has_valid_cause(problem: ProblemReport, problems: Sequence[ProblemReport]) -> bool:
    """Whether the problem has a cause, and the chain of causes ends at a problem without one.

    The list comes from another host, so it may have an invalid index or a cycle. Problems in a cycle would
    never be printed.
    """
    cause = problem.cause
    for _ in problems:
        if cause is None or not 0 <= cause < len(problems):
            return False
        if (cause := problems[cause].cause) is None:
            return True
    return False
