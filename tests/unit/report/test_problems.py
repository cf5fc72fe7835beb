"""The problems that ``status`` reports, and their remedies."""

from typing import Any

import msgspec
import pytest

from report.reports import recorded, troubled, with_hosts
from testlib.problem_codes import provoked, provoked_alone
from tulle.mesh.views import DialFailure
from tulle.networks.container_reference import EXTERNAL
from tulle.problems import Code, Problem
from tulle.report import problems
from tulle.report.openness import openness
from tulle.report.problems import ipam_status, waiting_for
from tulle.report.schema import (
    ConnectionAttrs,
    ConnectionReport,
    ContainerReport,
    DirectPathReport,
    DnsEntry,
    DockerReport,
    HostReport,
    IpamEntry,
    MemberReport,
    PaxosReport,
    Report,
    UnreachableReport,
)
from tulle.report.tables import sections, status


def find_problems(report: Report) -> list[Problem]:
    return problems.find_problems(with_hosts(report))


def lines_of(report: Report) -> list[str]:
    return list(map(str, find_problems(report)))


def with_ipam(**changes: Any) -> Report:
    report = recorded("three-peers")
    assert report.ipam is not None
    return msgspec.structs.replace(report, ipam=msgspec.structs.replace(report.ipam, **changes))


def lost(peer: str, failure: str, reason: str) -> ConnectionReport:
    """A connection that failed."""
    return ConnectionReport(
        address="192.0.2.3:6783",
        outbound=True,
        state="retrying",
        info="",
        peer=peer,
        failure=failure,
        reason=reason,
    )


def entry(peer: str, known: bool) -> IpamEntry:
    return IpamEntry(token="10.32.0.0", size=16, peer=peer, nickname="", is_known_peer=known, version=0)


def test_a_failure_to_offer_a_network_to_docker_is_a_problem() -> None:
    docker = DockerReport(engine="not there", driver="failed: the path is taken", proxy="running")
    report = msgspec.structs.replace(recorded("three-peers"), docker=docker)
    line = provoked_alone(Code.DOCKER_SERVICE_FAILED, find_problems(report))
    assert line == "the network driver for Docker has failed: the path is taken"


STATES: list[tuple[dict[str, Any], str]] = [
    ({}, "ready"),
    ({"pending_allocates": ["c1"]}, "waiting for IP range grant from peers"),
    ({"entries": []}, "idle"),
    (
        {"entries": [], "paxos": PaxosReport(elector=True, known_nodes=1, quorum=2)},
        "awaiting consensus (quorum: 2, known: 1)",
    ),
    ({"entries": [], "paxos": PaxosReport(elector=False, known_nodes=0, quorum=0)}, "priming"),
    (
        {"entries": [entry("02:00:00:00:00:09", known=False)]},
        "all IP ranges owned by unreachable peers - use 'rmpeer' if they are dead",
    ),
]


@pytest.mark.parametrize(("changes", "text"), STATES)
def test_the_state_of_allocation_has_weave_nets_wording(changes: dict[str, Any], text: str) -> None:
    assert ipam_status(with_ipam(**changes), as_weave_net=True) == text


def test_a_waiting_allocation_reports_the_unreachable_owner() -> None:
    entries = [entry("02:00:00:00:00:01", known=True), entry("02:00:00:00:00:09", known=False)]
    text = waiting_for(with_ipam(entries=entries, pending_allocates=["c1"]))
    assert text == "waiting for IP range grant from peers; out of reach: 02:00:00:00:00:09"


def test_allocation_that_is_off_has_no_state() -> None:
    assert ipam_status(msgspec.structs.replace(recorded("three-peers"), ipam=None)) == ""


def test_a_healthy_cluster_has_no_problems() -> None:
    assert lines_of(recorded("three-peers")) == []


def test_a_peer_that_is_gone_has_the_remedy() -> None:
    line = provoked_alone(Code.HOST_UNREACHABLE, find_problems(recorded("peer-dead")))
    assert "02:00:00:00:00:03(h3) cannot be reached and owns 25.0%" in line
    assert "`tulle host rm --force h3`" in line


def test_a_missing_member_without_addresses_is_a_problem() -> None:
    report = with_hosts(recorded("three-peers"))
    gone = HostReport(
        name="02:00:00:00:00:04", nick_name="h4", role="permanent", state="failed", connected=False
    )
    report = msgspec.structs.replace(report, hosts=[*report.hosts, gone])
    line = provoked_alone(Code.HOST_UNREACHABLE, problems.find_problems(report))
    assert "02:00:00:00:00:04(h4)" in line
    assert "`tulle host rm --force" in line

    restarting = msgspec.structs.replace(
        report, router=msgspec.structs.replace(report.router, awaited=[gone.name])
    )
    assert "host rm" not in provoked_alone(Code.HOST_UNREACHABLE, problems.find_problems(restarting))
    suspected = [*report.hosts[:-1], msgspec.structs.replace(gone, state="suspect")]
    assert problems.find_problems(msgspec.structs.replace(restarting, hosts=suspected)) == []
    dialled = msgspec.structs.replace(report.router, connections=[lost(gone.name, "", "timed out")])
    provoked_alone(
        Code.CONNECTION_DOWN, problems.find_problems(msgspec.structs.replace(report, router=dialled))
    )


def test_many_lost_peers_share_a_line() -> None:
    entries = [entry(f"02:00:00:00:01:{number:02}", known=False) for number in range(99)]
    *single, rest = lines_of(with_ipam(entries=entries))
    assert len(single) == 5
    assert rest.endswith("and 89 more; the same remedy applies, and `tulle status ipam` lists all")


def test_hosts_that_share_a_line_keep_their_codes() -> None:
    peers = [f"02:00:00:00:01:{number:02}" for number in range(8)]
    report = with_ipam(
        entries=[msgspec.structs.replace(entry(peer, False), nickname=peer[-2:]) for peer in peers]
    )
    stopped = [UnreachableReport(name=peer, last_reached="", forwarding=True) for peer in peers[:7]]
    report = msgspec.structs.replace(
        report, router=msgspec.structs.replace(report.router, unreachable=stopped)
    )
    codes = {host: problem.code for problem in find_problems(report) for host in problem.hosts}
    assert codes == dict.fromkeys(peers[:7], Code.DAEMON_UNREACHABLE) | {peers[7]: Code.HOST_UNREACHABLE}


def test_a_host_that_only_lacks_its_daemon_is_not_removed() -> None:
    report = recorded("peer-dead")
    silent = UnreachableReport(name="02:00:00:00:00:03", last_reached="2026-12-01T10:00:00Z", forwarding=True)
    router = msgspec.structs.replace(report.router, unreachable=[silent])
    problems = provoked(
        Code.DAEMON_UNREACHABLE, find_problems(msgspec.structs.replace(report, router=router))
    )
    assert "the daemon of 02:00:00:00:00:03(h3) does not run" in problems
    assert "host rm" not in problems


@pytest.mark.parametrize(
    ("failure", "told"),
    [(DialFailure.CLOSED, "(h3) does not run"), (DialFailure.SILENT, "cannot be reached (it says so)")],
)
def test_a_daemon_behind_a_firewall_may_run(failure: str, told: str) -> None:
    report = recorded("peer-dead")
    gone = "02:00:00:00:00:03"
    silent = UnreachableReport(name=gone, last_reached="2026-12-01T10:00:00Z", forwarding=True)
    down = lost(gone, failure, "it says so")
    router = msgspec.structs.replace(report.router, unreachable=[silent], connections=[down])
    assert told in provoked(
        Code.DAEMON_UNREACHABLE, find_problems(msgspec.structs.replace(report, router=router))
    )


def test_a_daemon_at_the_end_of_a_direct_path_is_not_reported_as_stopped() -> None:
    report, peer = recorded("peer-dead"), "02:00:00:00:00:03"
    silent = UnreachableReport(name=peer, last_reached="2026-12-01T10:00:00Z", forwarding=True)
    path = DirectPathReport(peer=peer, nick_name="h3", state="direct", attrs=ConnectionAttrs(name="sleeve"))
    router = msgspec.structs.replace(report.router, unreachable=[silent], direct_paths=[path])
    assert "(h3) cannot be reached, but its containers can" in provoked(
        Code.DAEMON_UNREACHABLE, find_problems(msgspec.structs.replace(report, router=router))
    )


def test_one_line_says_all_about_a_missing_host() -> None:
    report = recorded("peer-dead")
    down = lost("02:00:00:00:00:03", DialFailure.SILENT, "no route to host")
    router = msgspec.structs.replace(report.router, connections=[down])
    report = msgspec.structs.replace(report, router=router)
    line = provoked_alone(Code.HOST_UNREACHABLE, find_problems(report))
    assert "25.0% of the addresses (no route to host); check that h3 is on" in line
    assert "Only if it is gone for good, run `tulle host rm" in line
    member = MemberReport(name="02:00:00:00:00:03", nick_name="h3", key="", state="revoked")
    line = provoked_alone(
        Code.ADDRESSES_STRANDED, find_problems(msgspec.structs.replace(report, members=[member]))
    )
    assert "was revoked and still owns 25.0% of the addresses; run `tulle host rm --force h3`" in line


def test_all_problems_are_listed_with_the_daemons_own_warnings_first() -> None:
    lines = [problem.text for problem in troubled().problems]
    assert lines[0].startswith("the state file was damaged")
    assert [line[:30] for line in lines[1:]] == [
        "1 connection is down and will ",
        "1 connection does not use the ",
        "peer 02:00:00:00:00:04(h4) can",
        "1 request waits for an address",
        "10.32.0.5 of netns:web now bel",
    ]


@pytest.mark.parametrize(
    ("failure", "state", "told"),
    [
        (DialFailure.REJECTED, "", "does not connect and owns 25.0% of the addresses: it says so"),
        (DialFailure.CLOSED, "", "its host responds, but no daemon runs there. Start it"),
        (DialFailure.SILENT, "excluded", "start it with the current password or a join token"),
    ],
)
def test_a_host_that_answers_is_not_gone(failure: str, state: str, told: str) -> None:
    """A revoked host would remove all others."""
    report = recorded("peer-dead")
    gone = "02:00:00:00:00:03"
    down = lost(gone, failure, "it says so")
    report = msgspec.structs.replace(
        report,
        router=msgspec.structs.replace(report.router, connections=[down]),
        members=[MemberReport(name=gone, nick_name="h3", key="", state=state)] if state else [],
    )
    (line,) = lines_of(report)
    assert told in line
    assert ("host rm" in line) == bool(state)


def test_a_host_that_may_be_restarting_is_not_removed() -> None:
    report = recorded("peer-dead")
    lost = UnreachableReport(name="02:00:00:00:00:03", last_reached="2026-01-01T00:00:00Z")
    router = msgspec.structs.replace(report.router, awaited=[lost.name], unreachable=[lost])
    report = msgspec.structs.replace(report, router=router)
    line = provoked_alone(Code.HOST_UNREACHABLE, find_problems(report))
    assert "(h3) has been unreachable for a short time and owns 25.0% of the addresses" in line
    assert "check that h3 is on and runs tulle (`tulle up` starts the service), and that TCP" in line
    assert "host rm" not in line
    assert "host rm" not in ipam_status(report)


def test_a_new_daemon_does_not_know_how_long_a_host_has_been_away() -> None:
    report = recorded("peer-dead")
    router = msgspec.structs.replace(report.router, awaited=["02:00:00:00:00:03"], unreachable=[])
    line = provoked_alone(
        Code.HOST_UNREACHABLE, find_problems(msgspec.structs.replace(report, router=router))
    )
    assert (
        "(h3) has not been reached since this daemon started, and owns 25.0% of the addresses; check" in line
    )


@pytest.mark.parametrize(
    ("transport", "address", "path_mtu", "advised"),
    [
        ("wireguard", "192.0.2.2:6783", 1450, 1340),
        ("wireguard", "[2001:db8::2]:6783", 1500, 1370),
        ("wireguard", "192.0.2.2:6783", 1486, None),
        ("sleeve", "192.0.2.2:6783", 1450, None),
    ],
)
def test_an_mtu_that_wireguard_fragments(
    transport: str, address: str, path_mtu: int, advised: int | None
) -> None:
    attrs = ConnectionAttrs(name=transport, path_mtu=path_mtu)
    connection = ConnectionReport(address=address, outbound=True, state="established", info="", attrs=attrs)
    report = recorded("three-peers")
    router = msgspec.structs.replace(report.router, connections=[connection])
    lines = lines_of(msgspec.structs.replace(report, router=router, mtu=1376))
    assert len(lines) == (advised is not None)
    assert all(f"run `tulle set --mtu {advised}` on all hosts" in line for line in lines)


def test_too_few_peers_for_an_election() -> None:
    paxos = PaxosReport(elector=True, known_nodes=1, quorum=2)
    line = provoked_alone(Code.IPAM_BOOTSTRAP_PENDING, find_problems(with_ipam(entries=[], paxos=paxos)))
    assert "2 hosts must be connected first (now: 1)" in line


def test_an_observer_alone() -> None:
    paxos = PaxosReport(elector=False, known_nodes=0, quorum=0)
    line = provoked_alone(Code.IPAM_BOOTSTRAP_PENDING, find_problems(with_ipam(entries=[], paxos=paxos)))
    assert "this host is an observer" in line


@pytest.mark.parametrize(
    ("state", "failure", "final", "text"),
    [
        ("failed", DialFailure.ITSELF, True, None),
        ("failed", DialFailure.SILENT, False, "1 connection is down and will be tried again: why"),
        (
            "failed",
            DialFailure.REJECTED,
            True,
            "1 connection is refused and will not be tried again: why",
        ),
        ("pending", "", False, "1 peer is connected, but no frames get through"),
        ("established", "", False, "1 connection does not use the fastest transport"),
    ],
)
def test_connections_in_trouble(state: str, failure: str, final: bool, text: str | None) -> None:
    report = recorded("three-peers")
    one = ConnectionReport(
        address="10.0.0.9:6783",
        outbound=True,
        state=state,
        info="",
        reason="why",
        failure=failure,
        final=final,
        attrs=ConnectionAttrs(reason="blocked"),
    )
    router = msgspec.structs.replace(report.router, connections=[one])
    lines = lines_of(msgspec.structs.replace(report, router=router))
    assert [line.split(";")[0] for line in lines] == ([] if text is None else [text])


@pytest.mark.parametrize(("loss", "told"), [(0.05, False), (0.25, True)])
def test_a_network_that_loses_many_packets(loss: float, told: bool) -> None:
    report = recorded("three-peers")
    attrs = ConnectionAttrs(loss=loss)
    one = ConnectionReport(address="10.0.0.9:6783", outbound=True, state="established", info="", attrs=attrs)
    router = msgspec.structs.replace(report.router, connections=[one])
    line = "the underlay loses packets: 25% to 10.0.0.9:6783; check it, and the load of the hosts"
    assert lines_of(msgspec.structs.replace(report, router=router)) == [line] * told


def test_the_main_reason_of_several_connections() -> None:
    """A host that was revoked learns it only from the others."""
    report = recorded("three-peers")

    def told(*reasons: str) -> str:
        found = [lost("", DialFailure.SILENT, reason) for reason in reasons]
        router = msgspec.structs.replace(report.router, connections=found)
        return lines_of(msgspec.structs.replace(report, router=router))[0]

    refused, unreachable = "revoked; run this", "no route to host"
    assert "3 connections are down and will be tried again, mostly: revoked; run this; " in told(
        refused, unreachable, refused
    )
    assert "tried again; `tulle status connections` says why" in told(refused, unreachable)
    assert "tried again; `tulle status connections` says why" in told("", "")
    assert report.ipam is not None
    report = msgspec.structs.replace(
        report, ipam=msgspec.structs.replace(report.ipam, incompatible=["h2: mtu"])
    )
    assert "tried again; `tulle status connections` says why" in told("mtu")


def test_a_revoked_host_is_not_told_to_remove_all_others() -> None:
    report = with_ipam(entries=[entry("02:00:00:00:00:09", known=False)])
    assert any("host rm" in line for line in lines_of(report))
    own = MemberReport(name=report.router.name, nick_name="h1", key="", state="revoked")
    assert not any("host rm" in line for line in lines_of(msgspec.structs.replace(report, members=[own])))


def test_a_host_that_was_installed_again_is_not_confused_with_its_former_self() -> None:
    """The advice says to remove it, by name."""
    states = (("02::1", "web", "outdated"), ("02::2", "web", "member"), ("02::3", "db", "outdated"))
    members = [
        MemberReport(name=name, nick_name=called, key="", state=state) for name, called, state in states
    ]
    report = msgspec.structs.replace(recorded("three-peers"), members=members)
    line = provoked(Code.MEMBER_OUTDATED, find_problems(report))
    assert "have not reached 02::1, db yet" in line
    assert "host rm" in line
    router = msgspec.structs.replace(report.router, awaited=["02::3"])
    line = provoked(Code.MEMBER_OUTDATED, find_problems(msgspec.structs.replace(report, router=router)))
    assert "host rm" not in line, "it may be restarting"


def test_the_owner_of_an_address_reports_a_duplicate() -> None:
    report = recorded("three-peers")
    assert report.dns is not None
    entries = [
        DnsEntry(
            hostname="a.weave.local.",
            origin=origin,
            container_id=container,
            address="10.32.0.1",
            tombstone=tombstone,
        )
        for origin, container, tombstone in (
            (report.router.name, "netns:mine", 0),
            ("02:00:00:00:00:02", "netns:other", 0),
            ("02:00:00:00:00:02", "netns:former", 1),
            ("02:00:00:00:00:02", EXTERNAL, 0),
        )
    ]
    doubled = msgspec.structs.replace(
        report,
        containers=[ContainerReport(container="netns:mine", addresses=["10.32.0.1/12"])],
        dns=msgspec.structs.replace(report.dns, entries=entries),
    )
    line = provoked_alone(Code.ADDRESS_CONFLICT, find_problems(doubled))
    assert line.startswith("10.32.0.1 of netns:mine is used by netns:other on 02:00:00:00:00:02(h2) too;")


def test_a_host_with_another_domain_is_reported() -> None:
    report = recorded("three-peers")
    assert report.dns is not None
    common = {"container_id": "c", "address": "10.32.0.1"}
    entries = [
        DnsEntry(hostname=name, origin=origin, tombstone=tombstone, **common)
        for name, origin, tombstone in (
            ("Web.Tulle.Internal.", "02:00:00:00:00:01", 0),
            ("web.corp.example.", "02:00:00:00:00:02", 0),
            ("gone.corp.example.", "02:00:00:00:00:03", 1),
        )
    ]
    dns = msgspec.structs.replace(report.dns, domain="tulle.internal.", entries=entries)
    line = provoked_alone(Code.DNS_DOMAIN_MISMATCH, find_problems(msgspec.structs.replace(report, dns=dns)))
    assert "do not find the names of 02:00:00:00:00:02(h2): those are not in the domain tulle" in line


def test_a_reused_host_name_is_not_used_in_a_remedy() -> None:
    report = recorded("peer-dead")
    heirs = [msgspec.structs.replace(peer, nick_name="h3") for peer in report.router.peers[:1]]
    router = msgspec.structs.replace(report.router, peers=heirs)
    line = provoked_alone(
        Code.HOST_UNREACHABLE, find_problems(msgspec.structs.replace(report, router=router))
    )
    assert "`tulle host rm --force 02:00:00:00:00:03`" in line


def test_a_host_name_of_two_lost_peers_is_not_used_in_a_remedy() -> None:
    report = recorded("peer-dead")
    assert report.ipam is not None
    lost = next(entry for entry in report.ipam.entries if not entry.is_known_peer)
    other = msgspec.structs.replace(lost, peer="02:00:00:00:00:04")
    ipam = msgspec.structs.replace(report.ipam, entries=[*report.ipam.entries, other])
    lines = lines_of(msgspec.structs.replace(report, ipam=ipam))
    assert ["`tulle host rm --force 02:00:00:00:00:0" in line for line in lines] == [True, True]


@pytest.mark.gate
def test_an_unauthenticated_cluster_is_no_problem_but_says_so() -> None:
    assert openness(recorded("encrypted")) == ""
    report = recorded("three-peers")
    assert status(report).splitlines()[1].startswith("Open: the cluster is unauthenticated")
    router = msgspec.structs.replace(report.router, open_at="203.0.113.7")
    report = msgspec.structs.replace(report, router=router)
    first, second, *_ = status(report).splitlines()
    assert "no problems" in first
    assert second.startswith("Open: ")
    assert "203.0.113.7, TCP port 6783" in second
    assert "`tulle cluster encrypt` authenticates" in second


def test_a_failed_host_without_a_connection_is_a_problem() -> None:
    report = recorded("three-peers")
    idle, failed = (peer for peer in report.router.peers if peer.name != report.router.name)
    partial = msgspec.structs.replace(report.router, connections=[], idle_peers=[idle.name])
    assert lines_of(msgspec.structs.replace(report, router=partial)) == []
    routes = [route for route in partial.unicast_routes if route.dest != failed.name]
    blocked = msgspec.structs.replace(partial, unicast_routes=routes)
    problem = provoked_alone(
        Code.PATH_BLOCKED, find_problems(msgspec.structs.replace(report, router=blocked))
    )
    assert problem.startswith(f"no frames get through to {failed.nick_name};")


@pytest.mark.parametrize(("state", "is_problem"), [("connecting", False), ("failed", True)])
def test_a_relayed_host_without_a_path_is_a_problem_in_a_small_cluster(state: str, is_problem: bool) -> None:
    """Two hosts behind NAT have no connection to each other that could show the fault."""
    report = recorded("three-peers")
    relayed = next(peer for peer in report.router.peers if peer.name != report.router.name)
    router = msgspec.structs.replace(
        report.router,
        connections=[],
        unicast_routes=[route for route in report.router.unicast_routes if route.dest != relayed.name],
    )
    host = HostReport(name=relayed.name, nick_name="b", role="permanent", state=state, connected=True)
    found = problems.find_problems(msgspec.structs.replace(report, router=router, hosts=[host]))
    assert [problem.code for problem in found] == [Code.PATH_BLOCKED] * is_problem


def test_the_codes_of_a_troubled_host() -> None:
    problems = find_problems(troubled())
    assert "will be tried again" in provoked(Code.CONNECTION_DOWN, problems)
    assert "fastest transport" in provoked(Code.TRANSPORT_DEGRADED, problems)
    assert "waits for an address" in provoked(Code.ADDRESSES_EXHAUSTED, problems)


def test_the_codes_of_bad_connections() -> None:
    report = recorded("peer-dead")
    attrs = ConnectionAttrs(name="wireguard", path_mtu=1400, loss=0.5)
    lossy = ConnectionReport(
        address="10.0.0.9:6783", outbound=True, state="established", info="", attrs=attrs
    )
    rejected = lost("02:00:00:00:00:03", DialFailure.REJECTED, "another password")
    router = msgspec.structs.replace(report.router, connections=[lossy, rejected])
    problems = find_problems(msgspec.structs.replace(report, router=router, mtu=1376))
    assert "50%" in provoked(Code.PACKET_LOSS, problems)
    assert "fragmented" in provoked(Code.MTU_TOO_LARGE, problems)
    assert "another password" in provoked(Code.CONNECTION_REFUSED, problems)


@pytest.mark.parametrize(("kubernetes", "command"), [(False, "`tulle up`"), (True, "`kubectl")])
def test_the_remedy_fits_the_platform(kubernetes: bool, command: str) -> None:
    report = recorded("peer-dead")
    closed = lost("02:00:00:00:00:03", DialFailure.CLOSED, "connection refused")
    router = msgspec.structs.replace(report.router, connections=[closed])
    (problem,) = find_problems(msgspec.structs.replace(report, router=router, kubernetes=kubernetes))
    assert command in problem.remedy


@pytest.mark.parametrize("unneeded", [False, True])
def test_an_unneeded_seed_is_no_problem(unneeded: bool) -> None:
    replace, report = msgspec.structs.replace, recorded("three-peers")
    attempt = replace(lost("", DialFailure.SILENT, "timed out"), unneeded=unneeded)
    report = replace(report, router=replace(report.router, connections=[attempt]))
    assert (Code.CONNECTION_DOWN in {problem.code for problem in find_problems(report)}) != unneeded


def test_only_weave_is_advised_weave_nets_command() -> None:
    report = with_ipam(entries=[entry("02:00:00:00:00:09", known=False)], pending_allocates=["c1"])
    for text in (sections(report), waiting_for(report)):
        assert "use `tulle host rm` if they are dead" in text
    assert "use 'rmpeer' if they are dead" in sections(report, as_weave_net=True)
