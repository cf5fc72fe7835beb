"""What Prometheus gets."""

import math

import msgspec
import pytest
from prometheus_client.parser import text_string_to_metric_families

from report.reports import recorded, troubled, with_problems
from tulle.report.metrics import exposition
from tulle.report.schema import (
    ConnectionAttrs,
    ContainerTotals,
    MemberReport,
    NetworkTotals,
    Report,
    TransportAttempt,
)

Sample = tuple[str, frozenset[tuple[str, str]]]


def scrape(report: Report) -> dict[Sample, float]:
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(exposition(report).decode())
        for sample in family.samples
    }


def key(metric: str, /, **labels: str) -> Sample:
    return metric, frozenset(labels.items())


def test_connections_by_state_transport_and_encryption() -> None:
    found = scrape(recorded("three-peers"))
    assert found[key("weave_connections", state="established", type="sleeve", encryption="")] == 2
    assert found[key("weave_connections", state="established", type="sleeve", encryption="yes")] == 0
    assert found[key("weave_connections", state="failed", type="fastdp", encryption="")] == 0
    found = scrape(recorded("encrypted"))
    assert found[key("weave_connections", state="established", type="sleeve", encryption="yes")] == 2


@pytest.mark.parametrize("name", ["three-peers", "peer-dead", "encrypted"])
def test_states_add_up_to_the_connections(name: str) -> None:
    report = recorded(name)
    total = sum(value for (sample, _), value in scrape(report).items() if sample == "weave_connections")
    assert total == len(report.router.connections)


def test_a_peer_that_cannot_be_reached_keeps_its_host_name() -> None:
    """Peers out of reach are not in the mesh, but the alert about them should say who they are."""
    report = troubled()
    left = [peer for peer in report.router.peers if peer.name == report.router.name]
    away = msgspec.structs.replace(report, router=msgspec.structs.replace(report.router, peers=left))
    who = {"peer": "02:00:00:00:00:02", "nickname": "h2"}
    assert key("tulle_connection_sent_packets_total", **who) in scrape(away)


def test_weave_nets_metrics() -> None:
    found = scrape(troubled())
    expected = {
        "weave_connection_terminations_total": 12.0,
        "weave_max_ips": 256.0,
        "weave_dns_entries": 1.0,
        "weave_flows": 0.0,
        "weave_ipam_unreachable_count": 1.0,
        "weave_ipam_unreachable_percentage": 50.0,
        "weave_ipam_pending_allocates": 1.0,
        "weave_ipam_pending_claims": 1.0,
    }
    assert {name: found[key(name)] for name in expected} == expected
    assert found[key("weave_ips", state="local-used")] == 63


def test_each_peer_has_one_sample_whatever_there_is_to_it() -> None:
    """Prometheus refuses a page with two samples of one name and the same labels."""
    report = msgspec.structs.replace(troubled(), problems=[])  # no unreachable host
    link = next(link for link in report.router.connections if link.peer and link.state == "established")
    retried = msgspec.structs.replace(link, state="failed", attrs=ConnectionAttrs(), traffic=None)
    for order in ([link, retried], [retried, link]):
        router = msgspec.structs.replace(report.router, connections=order)
        page = exposition(msgspec.structs.replace(report, router=router)).decode()
        assert page.count("tulle_connection_established{") == 1
        assert scrape(msgspec.structs.replace(report, router=router))[
            key("tulle_connection_established", peer=link.peer, nickname="h2", carrier=link.attrs.name)
        ]


def test_our_metrics() -> None:
    found = scrape(troubled())
    who = {"peer": "02:00:00:00:00:02", "nickname": "h2"}
    assert found[key("tulle_info", version="0.1.0", name="02:00:00:00:00:01", nickname="h1")] == 1
    assert found[key("tulle_connection_degraded", carrier="sleeve", **who)] == 1
    assert found[key("tulle_connection_established", carrier="", peer="02:00:00:00:00:03", nickname="")] == 0
    assert found[key("tulle_connection_mtu_bytes", carrier="sleeve", **who)] == 1376
    assert math.isclose(found[key("tulle_connection_rtt_seconds", carrier="sleeve", **who)], 0.0004567)
    assert found[key("tulle_connection_sent_bytes_total", **who)] == 1234567
    assert found[key("tulle_topology_connections", state="pending")] == 1
    assert found[key("tulle_drop_no_route_total")] == 4711
    expected = {
        "tulle_ready": 1,
        "tulle_peers": 2,
        "tulle_targets": 2,
        "tulle_ipam_ready": 1,
        "tulle_ipam_owned_ips": 64,
        "tulle_ipam_conflicts": 1,
        "tulle_dns_entries": 2,
        "tulle_containers": 2,
        "tulle_problems": 6,
    }
    assert {name: found[key(name)] for name in expected} == expected


def test_disabled_features_have_no_metrics() -> None:
    report = msgspec.structs.replace(recorded("three-peers"), ipam=None, dns=None)
    names = {name for name, _ in scrape(report)}
    assert not {name for name in names if "ipam" in name or "dns" in name or name.startswith("weave_ip")}


def test_the_process_is_measured() -> None:
    assert scrape(recorded("three-peers"))[key("process_resident_memory_bytes")] > 0


def test_changes_of_transports_and_what_paths_are_like() -> None:
    report = recorded("three-peers")
    attempts = [
        TransportAttempt(name="fastdp", state="failed", reason="no answer"),
        TransportAttempt(name="sleeve", state="in use"),
    ]
    attrs = ConnectionAttrs(
        name="sleeve", path_mtu=1492, loss=0.25, reason="fastdp: no answer", transports=attempts
    )
    link = msgspec.structs.replace(report.router.connections[0], attrs=attrs, peer="02:00:00:00:00:02")
    router = msgspec.structs.replace(report.router, connections=[link], transport_changes={"sleeve": 3})
    found = scrape(msgspec.structs.replace(report, router=router))
    values = {name: value for (name, labels), value in found.items() if ("carrier", "sleeve") in labels}
    assert values["tulle_carrier_changes_total"] == 3
    assert values["tulle_connection_path_mtu_bytes"] == 1492
    assert values["tulle_connection_loss_ratio"] == 0.25
    assert values["tulle_connection_degraded"] == 1


def test_a_better_transport_that_cannot_be_used_at_all_is_no_trouble() -> None:
    unusable = TransportAttempt(name="fastdp", state="unusable", reason="must be encrypted")
    failed = TransportAttempt(name="sleeve", state="failed", reason="no answer")
    used = TransportAttempt(name="sleeve", state="in use")
    for transports, degraded in (([unusable, used], False), ([unusable, failed], True), ([], True)):
        assert ConnectionAttrs(reason="something", transports=transports).degraded is degraded


def test_traffic_by_network_and_container() -> None:
    totals = {"sent_packets": 1, "sent_bytes": 60, "received_packets": 2, "received_bytes": 120}
    report = msgspec.structs.replace(
        troubled(),
        network_traffic=[NetworkTotals(network="shop", **totals)],
        container_traffic=[ContainerTotals(network="shop", container="netns:db", name="db", **totals)],
    )
    found = scrape(report)
    assert found[key("tulle_network_received_bytes_total", network="shop")] == 120
    who = {"container": "netns:db", "name": "db", "network": "shop"}
    assert found[key("tulle_container_sent_packets_total", **who)] == 1


def peers_that_alert(report: Report) -> list[str]:
    """The peers for which TulleHostUnreachable fires."""
    return [
        dict(labels)["peer"]
        for (metric, labels), value in scrape(with_problems(report)).items()
        if metric == "tulle_connection_established" and value == 0
    ]


@pytest.mark.parametrize(("state", "alerts"), [("member", True), ("ephemeral", False), ("revoked", False)])
def test_a_lost_host_alerts_even_without_a_connection(state: str, alerts: bool) -> None:
    report, lost = recorded("peer-dead"), "02:00:00:00:00:03"
    report = msgspec.structs.replace(
        report,
        router=msgspec.structs.replace(report.router, connections=[]),
        members=[MemberReport(name=lost, nick_name="h3", key="", state=state)],
    )
    assert peers_that_alert(report) == ([lost] if alerts else [])


def test_the_failed_connection_to_an_ephemeral_host_raises_no_alert() -> None:
    lost = MemberReport(name="02:00:00:00:00:03", nick_name="h3", key="", state="ephemeral")
    assert lost.name in peers_that_alert(troubled())
    assert lost.name not in peers_that_alert(msgspec.structs.replace(troubled(), members=[lost]))
