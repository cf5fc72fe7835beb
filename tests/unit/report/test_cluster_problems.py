"""The problems of all hosts in ``tulle status``: each once, and with its host."""

import msgspec

from report.reports import recorded
from testlib.problem_codes import provoked
from tulle.daemon.status import cluster_metrics
from tulle.features.cluster_view import host_views
from tulle.features.cluster_view.cluster_status import with_cluster
from tulle.features.cluster_view.host_view import HostView
from tulle.node import rpc_channel
from tulle.problems import Code, Problem
from tulle.report.problem_list import problem_report
from tulle.report.schema import HostReport, ProblemReport, Report
from tulle.report.tables import summary

NOW = 1_800_000_000.0
TYPO = Problem(Code.SETTING_UNAPPLIED, "the label tulle.alow of db is unknown")


def peer(number: int) -> str:
    return f"02:00:00:00:00:{number:02x}"


def about(code: Code, facts: str, *hosts: int) -> Problem:
    return Problem(code, facts, hosts=tuple(map(peer, hosts)))


def view(*problems: Problem | ProblemReport) -> HostView:
    reports = [each if isinstance(each, ProblemReport) else problem_report(each) for each in problems]
    return HostView(problem_reports=reports)


def cluster(own: HostView, *others: HostView | str) -> Report:
    """The report of h1, to which h2 and so on have responded with these views."""
    report = recorded("three-peers")
    hosts = [
        HostReport(name=peer(number), nick_name=f"h{number}", role="permanent", state="up", connected=True)
        for number in range(1, len(others) + 2)
    ]
    router = msgspec.structs.replace(report.router, name=peer(1), encryption=True)
    report = msgspec.structs.replace(report, router=router, hosts=hosts, problems=own.problem_reports)
    return with_cluster(report, {peer(number): each for number, each in enumerate(others, 2)}, NOW)


def lines(*views: HostView) -> list[str]:
    return [line for line in summary(cluster(*views)).splitlines() if line.lstrip().startswith("*")]


def test_another_hosts_problem_is_listed_with_that_host() -> None:
    report = cluster(view(), view(TYPO), view())
    text = summary(report)
    assert " * h2: the label tulle.alow of db is unknown [setting-unapplied]\n" in text
    assert "no problems" not in text
    assert report.problems == []
    assert "no problems" in summary(cluster(view(), view(), view()))


def test_the_note_does_not_redirect_a_remedy_that_names_another_host() -> None:
    """A restart of the host that reports a hanging daemon would cause a second outage."""
    hung = Problem(Code.DAEMON_HUNG, "the daemon of h9 hangs", "restart it there", (peer(9),))
    assert "unless the problem is about another host" in summary(cluster(view(), view(hung)))


def test_a_host_without_a_response_is_listed_and_nothing_is_promised() -> None:
    text = summary(cluster(view(), view(), "h3 has not answered within 0.8 s"))
    assert "No response from h3" in text
    assert "no problems" not in text
    assert "h2 runs Weave Net" in summary(cluster(view(), "h2 runs Weave Net, which cannot answer"))


def test_a_failed_host_is_listed_once_whatever_each_host_calls_it() -> None:
    assert lines(
        view(about(Code.HOST_UNREACHABLE, "h9 is unreachable", 9)),
        view(about(Code.CONNECTION_DOWN, "1 connection is down", 9)),
        view(about(Code.HOST_UNREACHABLE, "h8 and h9 are unreachable", 8, 9)),
    ) == [
        " * h1, h2: h9 is unreachable [host-unreachable]",
        " * h3: h8 and h9 are unreachable [host-unreachable]",
    ]


def test_the_host_that_knows_most_about_a_failure_describes_it() -> None:
    vague = view(about(Code.HOST_UNREACHABLE, "h9 is unreachable", 9))
    assert lines(vague, view(about(Code.DAEMON_UNREACHABLE, "h9 has no daemon", 9)), vague) == [
        " * h2, h1, h3: h9 has no daemon [daemon-unreachable]"
    ]
    assert lines(vague, view(about(Code.CONNECTION_REFUSED, "h9 has another password", 9))) == [
        " * h2, h1: h9 has another password [connection-refused]"
    ]


def test_both_ends_of_a_path_share_a_line_but_other_paths_do_not() -> None:
    assert lines(
        view(about(Code.PATH_BLOCKED, "nothing reaches h2", 2)),
        view(about(Code.PATH_BLOCKED, "nothing reaches h1", 1)),
        view(about(Code.PATH_BLOCKED, "nothing reaches h2", 2)),
    ) == [" * h1, h2: nothing reaches h2 [path-blocked]", " * h3: nothing reaches h2 [path-blocked]"]


def test_equal_texts_and_equal_topics_share_a_line() -> None:
    mtu = [Problem(Code.OPTIONS_DIFFER, f"--mtu is {value} here", topic="--mtu") for value in (1300, 1376)]
    assert lines(view(mtu[0]), view(TYPO, mtu[1]), view(TYPO)) == [
        " * h1, h2: --mtu is 1300 here [options-differ]",
        " * h2, h3: the label tulle.alow of db is unknown [setting-unapplied]",
    ]


def test_containers_that_wait_for_the_same_host_are_different_problems() -> None:
    waiting = [view(about(Code.CONTAINER_QUARANTINED, f"{name} waits", 9)) for name in ("web", "db")]
    assert len(lines(*waiting)) == 2


def test_a_consequence_stays_under_a_cause_that_another_host_has_reported() -> None:
    lost = about(Code.HOST_UNREACHABLE, "h9 is unreachable", 9)
    waits = problem_report(about(Code.CONTAINER_QUARANTINED, "db waits", 9))
    assert lines(view(TYPO, lost), view(msgspec.structs.replace(waits, cause=1), lost))[1:] == [
        " * h1, h2: h9 is unreachable [host-unreachable]",
        "   * h2: db waits [container-quarantined]",
    ]


def test_invalid_causes_hide_no_problem() -> None:
    problems = [
        msgspec.structs.replace(problem_report(Problem(Code.STATE_DAMAGED, str(index))), cause=cause)
        for index, cause in enumerate((1, 0, 2, 99, -1))
    ]
    assert len(lines(view(), view(*problems))) == len(problems)


def test_a_large_cluster_fills_no_pages_and_hides_no_code() -> None:
    typos = [view(Problem(Code.SETTING_UNAPPLIED, f"typo {number}")) for number in range(7)]
    listed = lines(view(), *typos, view(Problem(Code.STATE_UNWRITABLE, "the disk is full")))
    assert listed[5:] == [
        " * h9: the disk is full [state-unwritable]",
        " * h7, h8: more such problems; see `tulle status` there [setting-unapplied]",
    ]


def test_the_clock_that_differs_from_the_majority_is_reported() -> None:
    def reported(*offsets: float) -> str:
        report = cluster(view(), *(HostView(clock=NOW + offset) for offset in offsets))
        return provoked(Code.CLOCK_DIFFERS, msgspec.to_builtins(report.cluster))

    assert "the clock of h3 (+60 min) differs" in reported(1, 3600)
    assert "the clock of h1 (+60 min) differs" in reported(-3600, -3601)
    assert "the clock of h2 (-2 min) differs" in reported(-120)
    assert lines(view(), HostView(clock=NOW + 5), HostView()) == []


def test_readers_without_credentials_leave_room_for_other_requests() -> None:
    """A loop of `status` and scrapes must not use up the limit that traces and confirmations share."""
    assert host_views.ROUNDS_PER_SECOND + cluster_metrics.PER_SECOND < rpc_channel.PER_SECOND
    assert host_views.ROUND_BURST + cluster_metrics.BURST < rpc_channel.BURST
