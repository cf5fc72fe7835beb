"""Adds the problems of all hosts to this host's report, for ``tulle status``."""

from msgspec import structs

from tulle.features.map.host_view import HostView
from tulle.features.map.network_map import Views
from tulle.report.cluster_problems import UNKNOWN_HOSTS, merge_problems
from tulle.report.schema import ClusterReport, ProblemReport, Report, SilentHost, nicknames

TIMEOUT = 0.8
"""Seconds to wait for other hosts: enough for a round trip around the world, and no long delay if one hangs.
"""


def with_cluster(report: Report, views: Views) -> Report:
    """The report with its field ``cluster``: this host's problems, then the others' by host name."""
    names = nicknames(report)
    by_host, silent = {report.router.name: report.problems}, []
    for host in sorted(views, key=lambda host: names.get(host, "")):
        if isinstance(view := views[host], HostView):
            by_host[host] = view.problem_reports or _of_previous_release(view)
        else:
            silent.append(SilentHost(name=host, nick_name=names.get(host, ""), reason=view))
    return structs.replace(
        report, cluster=ClusterReport(problems=merge_problems(by_host), no_response=silent)
    )


def _of_previous_release(view: HostView) -> list[ProblemReport]:
    """Version 0.15 sends only the line, the code and the severity of each problem."""
    return [
        ProblemReport(code=code, severity=severity, text=text, facts=text, remedy="", hosts=UNKNOWN_HOSTS)
        for text, (code, severity) in zip(view.problems, view.codes, strict=False)
    ]
