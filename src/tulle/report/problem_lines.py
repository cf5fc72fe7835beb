"""Formats the problems in a report as the lines of ``tulle status``.

A problem's ``cause`` is the index, in the same list, of the problem from which it follows; None without one.
``reported_by`` has the peer IDs of the hosts that report a problem, and its text is from the first of them.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from tulle.report.schema import ClusterProblem, ProblemReport, Report, label
from tulle.text import some_of

MAX_HOSTS_PER_CODE = 5
"""For each code, the problems of at most this many other hosts are printed, and the rest are summarized.

Otherwise a large cluster could fill many pages.
"""


def problem_lines(report: Report) -> list[str]:
    """A line for each problem, with consequences indented under their cause.

    If the report includes other hosts' problems, each line begins with the hosts that report the problem.
    """
    if report.cluster is None or len(report.hosts) <= 1:
        return list(_tree(report.problems, [problem.text for problem in report.problems]))
    problems, me, names = report.cluster.problems, report.router.name, _host_names(report)

    def listed(hosts: Iterable[str]) -> str:
        return some_of(names.get(host, host) for host in hosts)

    omitted = _beyond_limit(problems, me)
    texts = [
        "" if index in omitted else f"{listed(problem.reported_by)}: {problem.text}"
        for index, problem in enumerate(problems)
    ]
    lines = list(_tree(problems, texts))
    omitted_hosts: dict[str, set[str]] = {}  # by code
    for index in sorted(omitted):
        omitted_hosts.setdefault(problems[index].code, set()).update(problems[index].reported_by)
    for code, hosts in omitted_hosts.items():
        lines.append(f" * {listed(sorted(hosts))}: more such problems; see `tulle status` there [{code}]")
    if any(problem.reported_by[0] != me for problem in problems):
        lines.append(
            "Each problem is described as its first host sees it. Apply the remedy on that host, unless the"
            " problem is about another host."
        )
    return lines


def no_response_line(report: Report) -> str:
    """The summary's line about hosts that did not respond when asked for their problems; "" if all did."""
    if report.cluster is None or not report.cluster.no_response:
        return ""
    names, silent = _host_names(report), report.cluster.no_response
    hosts = some_of(names.get(host.name, host.name) for host in silent)
    return f"No response from {hosts}, so problems there are not listed ({silent[0].reason})"


def _host_names(report: Report) -> dict[str, str]:
    """For each peer ID, the host name. Hosts with the same name also get their peer IDs."""
    name_counts = Counter(host.nick_name for host in report.hosts)
    names = {}
    for host in report.hosts:
        peer_id, name = host.name, host.nick_name
        is_unique = name and name_counts[name] == 1
        names[peer_id] = name if is_unique else label(peer_id, name)
    return names


def _beyond_limit(problems: Sequence[ClusterProblem], me: str) -> set[int]:
    """The indexes of the problems that are omitted because of ``MAX_HOSTS_PER_CODE``.

    The problems of this host (``me``) and the causes of other problems are never omitted.
    """
    causes = {problem.cause for problem in problems}
    printed_hosts: dict[str, set[str]] = {}  # by code
    omitted = set()
    for index, problem in enumerate(problems):
        host, hosts = problem.reported_by[0], printed_hosts.setdefault(problem.code, set())
        if host == me or host in hosts or index in causes:
            continue
        if len(hosts) < MAX_HOSTS_PER_CODE:
            hosts.add(host)
        else:
            omitted.add(index)
    return omitted


def _tree(problems: Sequence[ProblemReport], texts: Sequence[str], cause: int | None = None) -> Iterator[str]:
    """The lines of the problems that follow from the problem at index ``cause``; None: from no other problem.

    Each line is followed by its own consequences, indented. ``texts`` has the text for each problem; "" omits
    it.
    """
    causes = {problem.cause for problem in problems}
    for index, problem in enumerate(problems):
        if problem.cause == cause and texts[index]:
            yield f" * {texts[index]} [{problem.code}]"
            if index in causes:
                yield from (f"  {line}" for line in _tree(problems, texts, index))
