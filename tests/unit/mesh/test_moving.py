"""A host whose addresses change: stale links are replaced while they stand; addresses found are dialled."""

import pytest

from mesh.builders import config, edge, summary
from mesh.stage import Stage
from tulle.mesh.links import peer_timeouts
from tulle.mesh.links.connection import EXTRA_SECONDS
from tulle.mesh.links.handshake import features
from tulle.mesh.mesh_events import Address, CloseLink, Dial, LinkDown, LinkId, LinkUp, MeshEvent
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import Features, Heartbeat, HeartbeatRequest

TARGET = ("10.0.0.2", 6783)
MET: Address = ("192.168.1.6", 6783)
PEER = PeerName(2)


def dials(events: list[MeshEvent]) -> list[Address]:
    return [event.target for event in events if isinstance(event, Dial)]


def linked(stage: Stage) -> None:
    """The operator named the peer, and there is a link to it (from 10.0.0.1)."""
    stage.mesh.connect(["10.0.0.2"], False, stage.now)
    stage.pass_time(0)
    stage.receive_hello(stage.dialled(TARGET), 2)
    stage.pass_time(1)


def ups(events: list[MeshEvent]) -> list[type[MeshEvent]]:
    return [type(event) for event in events if isinstance(event, LinkUp | LinkDown | CloseLink)]


def test_a_link_from_an_address_that_is_gone_is_dialled_anew_and_kept_meanwhile() -> None:
    stage = Stage()
    linked(stage)
    stage.mesh.set_local_ips({"172.16.0.9"}, stage.now)
    events = stage.pass_time(0.5)
    assert dials(events) == [TARGET]
    assert ups(events) == []


def test_the_new_link_takes_the_place_of_the_stale_one_whatever_their_uids() -> None:
    for conn_id in (0, 1 << 63, (1 << 64) - 1):
        stage = Stage()
        linked(stage)
        stage.mesh.set_local_ips({"172.16.0.9"}, stage.now)
        stage.pass_time(0.5)
        stage.receive_hello(stage.dialled(TARGET), 2, conn_id)
        assert ups(stage.mesh.collect()) == [CloseLink, LinkDown, LinkUp]


def test_a_host_that_keeps_its_address_keeps_its_links() -> None:
    stage = Stage()
    linked(stage)
    stage.mesh.set_local_ips({"10.0.0.1", "172.16.0.9"}, stage.now)
    assert dials(stage.pass_time(20)) == []
    assert len(stage.mesh.links()) == 1


@pytest.mark.parametrize(
    ("local", "is_kept"), [("fd00::1", True), ("fd00::9", False), ("fe80::1%eth0", True)]
)
def test_links_over_ipv6_end_with_their_address(local: str, is_kept: bool) -> None:
    """An address of one link is not among those that are told."""
    stage = Stage()
    assert stage.mesh.accepted(LinkId(77), ("fd00::2", 40000), (local, 6783), stage.now)
    stage.mesh.set_local_ips({"10.0.0.1", "fd00::1"}, stage.now)
    assert [event for event in stage.mesh.collect() if isinstance(event, CloseLink)] == [] or not is_kept
    assert bool(stage.mesh.links()) == is_kept


def test_an_address_that_comes_back_saves_its_links() -> None:
    stage = Stage()
    linked(stage)
    stage.mesh.set_local_ips({"172.16.0.9"}, stage.now)
    stage.pass_time(0.5)
    stage.mesh.set_local_ips({"10.0.0.1"}, stage.now)
    stage.mesh.dial_failed(TARGET, "no route", stage.now)
    assert dials(stage.pass_time(30)) == []


def test_a_peer_that_dialled_us_is_dialled_when_we_move() -> None:
    stage = Stage()
    stage.meet(2)
    stage.pass_time(1)
    stage.mesh.set_local_ips({"172.16.0.9"}, stage.now)
    assert dials(stage.pass_time(2)) == [TARGET]


def test_a_handshake_from_an_address_that_is_gone_ends() -> None:
    stage = Stage()
    link = stage.accept()
    assert link is not None
    stage.mesh.set_local_ips({"172.16.0.9"}, stage.now)
    assert [event.link for event in stage.mesh.collect() if isinstance(event, CloseLink)] == [link]


def test_after_a_move_failed_targets_are_tried_immediately() -> None:
    stage = Stage()
    stage.mesh.connect(["10.0.0.2"], False, stage.now)
    for _ in range(12):
        stage.pass_time(400)
        stage.mesh.dial_failed(TARGET, "no route", stage.now)
    assert dials(stage.pass_time(30)) == []
    stage.mesh.set_local_ips({"172.16.0.9"}, stage.now)
    assert dials(stage.pass_time(0.5)) == [TARGET]


def with_rival() -> tuple[Stage, LinkId, LinkId]:
    """An old link, and a connection of the same peer, from elsewhere, with a worse number."""
    stage = Stage()
    old = stage.accept()
    assert old is not None
    stage.receive_hello(old, 2, stage.our_conn_id(old) ^ 1)
    stage.pass_time(5)
    stage.mesh.collect()
    new = stage.accept(("172.16.0.9", 40000))
    assert new is not None
    stage.receive_hello(new, 2, stage.our_conn_id(new) ^ 2)
    assert ups(stage.mesh.collect()) == []
    return stage, old, new


def test_the_other_end_uses_the_new_connection_once_it_has_traffic() -> None:
    stage, _, new = with_rival()
    stage.give(new, Heartbeat())
    assert ups(stage.mesh.collect()) == [CloseLink, LinkDown, LinkUp]
    assert [view.link for view in stage.mesh.links()] == [new]


def test_a_live_link_is_not_replaced_by_an_active_duplicate() -> None:
    stage, old, new = with_rival()
    stage.give(old, Heartbeat())
    stage.give(new, Heartbeat())
    assert ups(stage.mesh.collect()) == []


# Links of which one end is gone


def test_a_peer_that_no_frames_reach_and_that_does_not_answer_is_given_up_soon() -> None:
    stage = Stage()
    link = stage.meet(2)
    stage.mesh.set_established(link, True, stage.now)
    stage.pass_time(1)
    stage.sent(link)
    stage.mesh.set_established(link, False, stage.now)
    assert HeartbeatRequest() in stage.sent(link)
    events = stage.pass_time(peer_timeouts.SECONDS)
    assert [event.reason for event in events if isinstance(event, CloseLink)] == ["no data arrived for 7 s"]


def test_a_peer_that_answers_keeps_its_link_though_no_frames_reach_it() -> None:
    stage = Stage()
    link = stage.meet(2)
    stage.mesh.set_established(link, True, stage.now)
    stage.mesh.set_established(link, False, stage.now)
    stage.pass_time(peer_timeouts.SECONDS / 2)
    stage.give(link, Heartbeat())
    stage.pass_time(30)
    assert [view.link for view in stage.mesh.links()] == [link]


def test_a_peer_that_was_only_slow_gets_more_time() -> None:
    stage = Stage()
    for seconds in (1.0, 2.0, 4.0):
        link = stage.meet(2)
        stage.mesh.set_established(link, True, stage.now)
        stage.mesh.set_established(link, False, stage.now)
        stage.mesh.collect()
        assert ups(stage.pass_time(seconds * peer_timeouts.SECONDS - 0.5)) == []
        assert ups(stage.pass_time(1)) == [CloseLink, LinkDown]


def test_an_overloaded_daemon_reads_pending_data_before_it_closes_links() -> None:
    stage = Stage()
    link = stage.meet(2)
    stage.mesh.set_established(link, True, stage.now)
    stage.mesh.set_established(link, False, stage.now)
    stage.mesh.collect()
    stage.mono += 20  # without CPU time
    stage.mesh.tick(stage.now)
    assert ups(stage.mesh.collect()) == []
    stage.give(link, Heartbeat())
    assert ups(stage.pass_time(30)) == []
    stage.mesh.set_established(link, True, stage.now)
    stage.mesh.set_established(link, False, stage.now)
    stage.mono += 20
    stage.mesh.tick(stage.now)
    assert ups(stage.pass_time(EXTRA_SECONDS)) == [CloseLink, LinkDown]


def test_a_weave_net_peer_keeps_its_one_minute_timeout() -> None:
    stage = Stage()
    link = stage.meet(2, is_tulle=False)
    stage.mesh.set_established(link, True, stage.now)
    stage.mesh.set_established(link, False, stage.now)
    assert HeartbeatRequest() not in stage.sent(link)
    stage.pass_time(30)
    assert [view.link for view in stage.mesh.links()] == [link]


# Addresses at which a peer was met


def test_the_address_of_a_direct_path_is_dialled() -> None:
    stage = Stage()
    stage.mesh.connector.set_discovered_address(PEER, MET, stage.now)
    assert dials(stage.pass_time(1)) == [MET]
    assert stage.mesh.target_views()[0].configured is False


def test_a_discovered_address_is_dialled_with_backoff() -> None:
    stage = Stage()
    stage.mesh.connector.set_discovered_address(PEER, MET, stage.now)
    count = 0
    for _ in range(3600):
        for address in dials(stage.pass_time(1)):
            stage.mesh.dial_failed(address, "refused", stage.now)
            count += 1
    assert 10 < count < 3600 / 15


def test_a_discovered_address_is_not_dialled_when_there_is_a_link() -> None:
    stage = Stage()
    linked(stage)
    stage.mesh.connector.set_discovered_address(PEER, MET, stage.now)
    assert dials(stage.pass_time(20)) == []


def test_a_discovered_address_is_not_dialled_when_the_peer_has_left_it() -> None:
    stage = Stage()
    stage.mesh.connector.set_discovered_address(PEER, MET, stage.now)
    stage.mesh.connector.set_discovered_address(PEER, None, stage.now)
    assert dials(stage.pass_time(60)) == []


def test_without_discovery_only_configured_targets_are_dialled() -> None:
    stage = Stage(discovery=False)
    stage.mesh.connector.set_discovered_address(PEER, MET, stage.now)
    assert dials(stage.pass_time(60)) == []


# Peers that are reached without a connection


def in_vain(stage: Stage, seconds: int) -> int:
    """How often an address is dialled at which nobody answers."""
    count = 0
    for _ in range(seconds):
        for address in dials(stage.pass_time(1)):
            stage.mesh.dial_failed(address, "no answer", stage.now)
            count += 1
    return count


def test_a_peer_with_a_direct_path_is_dialled_rarely() -> None:
    stage = Stage()
    stage.mesh.connector.set_discovered_address(PEER, MET, stage.now)
    stage.mesh.connector.set_directly_reachable({PEER}, stage.now)
    assert 1 <= in_vain(stage, 1200) <= 6


def test_a_peer_that_loses_its_direct_path_is_dialled_soon() -> None:
    stage = Stage()
    stage.mesh.connector.set_discovered_address(PEER, MET, stage.now)
    stage.mesh.connector.set_directly_reachable({PEER}, stage.now)
    in_vain(stage, 20)
    stage.mesh.connector.set_directly_reachable(set(), stage.now)
    assert dials(stage.pass_time(1)) == [MET]
    stage.mesh.dial_failed(MET, "no answer", stage.now)
    assert in_vain(stage, 60) >= 2


def test_targets_of_the_operator_are_dialled_as_ever() -> None:
    stage = Stage()
    stage.mesh.connect(["10.0.0.2"], False, stage.now)
    stage.mesh.connector.set_directly_reachable({PEER}, stage.now)
    assert in_vain(stage, 120) >= 5


# What both ends see of the addresses of their connection


def test_both_ends_report_the_addresses_that_they_see() -> None:
    stage = Stage()
    link = stage.accept(("10.0.0.2", 40000))
    assert link is not None
    told = stage.sessions[link].features
    assert (told["From"], told["Sees"]) == ("10.0.0.1", "10.0.0.2")


def test_a_link_through_a_nat_is_known_as_such() -> None:
    stage = Stage()
    for peer, own_ip in ((2, "10.0.0.2"), (3, "192.168.1.3")):
        link = stage.accept((f"10.0.0.{peer}", 40000))
        assert link is not None
        said = features(config(peer), peer, 0, "10.0.0.1") | {"From": own_ip, "Sees": "10.0.0.1"}
        stage.give(link, Features(said))
    ups = [event for event in stage.mesh.collect() if isinstance(event, LinkUp)]
    assert {event.peer: event.translated for event in ups} == {2: False, 3: True}


# Addresses where somebody else is


def test_a_dial_specifies_the_expected_peer() -> None:
    stage = Stage()
    stage.mesh.connector.set_discovered_address(PEER, MET, stage.now)
    stage.pass_time(1)
    assert stage.sessions[stage.dialled(MET)].features["Seeks"] == "00:00:00:00:00:02"


def test_a_configured_target_accepts_any_peer() -> None:
    stage = Stage()
    stage.mesh.connect(["10.0.0.2"], False, stage.now)
    stage.pass_time(0)
    assert "Seeks" not in stage.sessions[stage.dialled(TARGET)].features


def other_than_sought(stage: Stage) -> LinkId:
    """Peer 3 answers where peer 2 was met."""
    stage.mesh.connector.set_discovered_address(PEER, MET, stage.now)
    stage.pass_time(1)
    link = stage.dialled(MET)
    stage.receive_hello(link, 3, stage.our_conn_id(link))
    return link


def test_an_unexpected_peer_keeps_its_existing_link() -> None:
    stage = Stage()
    old = stage.meet(3, conn_id=7)
    stage.pass_time(1)
    link = other_than_sought(stage)
    events = stage.mesh.collect()
    assert [event.link for event in events if isinstance(event, CloseLink)] == [link]
    assert [view.link for view in stage.mesh.links()] == [old]
    assert dials(stage.pass_time(30)) == []


def test_an_unexpected_peer_without_a_link_is_accepted() -> None:
    stage = Stage()
    stage.tell(stage.meet(4), 4, summary(4, 1, edge(3)), summary(3, 1))
    link = other_than_sought(stage)
    assert link in {view.link for view in stage.mesh.links()}


def test_a_host_that_is_dialled_by_mistake_keeps_its_link() -> None:
    stage = Stage()
    old = stage.meet(2, conn_id=7)
    stage.pass_time(1)
    mistaken = stage.accept(("10.0.0.2", 40001))
    assert mistaken is not None
    said = features(config(2), 2, stage.our_conn_id(mistaken), "10.0.0.1") | {"Seeks": "00:00:00:00:00:09"}
    stage.give(mistaken, Features(said))
    assert [view.link for view in stage.mesh.links()] == [old]
