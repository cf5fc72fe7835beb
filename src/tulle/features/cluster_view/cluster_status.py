"""Adds the problems of all hosts to this host's report, for ``tulle status``."""

from collections.abc import Mapping

from msgspec import structs

from tulle.features.cluster_view.host_view import HostView, Views
from tulle.problems import Code, Problem
from tulle.report.cluster_problems import merge_problems
from tulle.report.problem_list import problem_report
from tulle.report.schema import ClusterReport, Report, SilentHost, nicknames
from tulle.text import some_of
from tulle.trace.diagnosis import CLOCKS_DIFFER

TIMEOUT = 0.8
"""Seconds to wait for other hosts: enough for a round trip around the world, and no long delay if one hangs.
"""


def with_cluster(report: Report, views: Views, clock: float) -> Report:
    """The report with its field ``cluster``: this host's problems, then the others' by host name.

    ``views``: each other host's response, or the reason why it gave none. ``clock``: this host's Unix time.
    """
    names = nicknames(report)
    clocks = {host: view.clock for host, view in views.items() if isinstance(view, HostView) and view.clock}
    wrong_clocks = _wrong_clocks({report.router.name: clock, **clocks}, names)
    by_host, silent = {report.router.name: [*report.problems, *map(problem_report, wrong_clocks)]}, []
    for host in sorted(views, key=lambda host: names.get(host, "")):
        if isinstance(view := views[host], HostView):
            by_host[host] = view.problem_reports
        else:
            silent.append(SilentHost(name=host, nick_name=names.get(host, ""), reason=view))
    return structs.replace(
        report, cluster=ClusterReport(problems=merge_problems(by_host), no_response=silent)
    )


def _wrong_clocks(clocks: Mapping[str, float], names: Mapping[str, str]) -> list[Problem]:
    """A problem if some clocks differ from the median. With only two, the first (this host's)
    is the reference."""
    times = sorted(clocks.values())
    median = times[len(times) // 2] if len(times) > 2 else next(iter(clocks.values()))
    offsets = {host: clock - median for host, clock in clocks.items() if abs(clock - median) >= CLOCKS_DIFFER}
    if not offsets:
        return []
    hosts = some_of(f"{names.get(host) or host} ({offset / 60:+.0f} min)" for host, offset in offsets.items())
    facts = f"the clock of {hosts} differs from the others, so applications may reject certificates"
    return [Problem(Code.CLOCK_DIFFERS, facts, "synchronize all clocks with NTP", hosts=tuple(offsets))]
