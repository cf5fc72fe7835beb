"""From a TCP connection to the one link to a peer."""

from ipaddress import ip_network

import pytest

from mesh.builders import summary
from mesh.stage import RecordingChannel, Stage
from tulle.errors import BadMessage, Incompatible
from tulle.mesh.links.connection import DUPLICATE_SECONDS, NAME_CHECK_SECONDS, WEAVE_NAME_CHECK_SECONDS
from tulle.mesh.links.problems import MEMORY_SECONDS, ProblemKind
from tulle.mesh.mesh_events import CloseLink, Dial, LinkDown, LinkId, LinkUp, Log, MeshEvent, TransportControl
from tulle.mesh.peername import PeerName
from tulle.mesh.views import LinkState, TargetState
from tulle.mesh.wire_protocol import (
    CloseReason,
    Control,
    Features,
    GossipMessage,
    Heartbeat,
    HeartbeatRequest,
)

TARGET = ("10.0.0.2", 6783)


def _of(kind: type, events: list[MeshEvent]) -> list[MeshEvent]:
    return [event for event in events if isinstance(event, kind)]


def _dial(stage: Stage, *texts: str) -> LinkId:
    stage.mesh.connect(texts or ("10.0.0.2",), False, stage.now)
    (dial,) = _of(Dial, stage.pass_time(0.1))
    assert isinstance(dial, Dial)
    return stage.dialled(dial.target)


def test_link_up_has_all_that_a_transport_needs() -> None:
    stage = Stage(transports=("fastdp", "sleeve"), trusted_subnets=(ip_network("10.0.0.0/8"),))
    link = _dial(stage)
    stage.sessions[link].session_key = b"k" * 32
    stage.receive_hello(
        link, 2, conn_id=5, transports=("sleeve", "fastdp"), trusted_subnets=(ip_network("10.0.0.0/8"),)
    )
    (up,) = _of(LinkUp, stage.mesh.collect())
    assert up == LinkUp(
        link=link,
        peer=PeerName(2),
        remote_ip="10.0.0.2",
        local_ip="10.0.0.1",
        outbound=True,
        conn_uid=stage.our_conn_id(link) ^ 5,
        transports=("fastdp", "sleeve"),
        session_key=b"k" * 32,
        both_trusted=True,
        native=True,
        remote_port=6783,
        mesh_port=6783,
    )


def test_the_lower_uid_survives_in_any_order() -> None:
    for order in ((1, 2), (2, 1)):
        stage = Stage()
        links = [stage.accept(), stage.accept()]
        for link, uid in zip(links, order, strict=True):
            assert link is not None
            stage.receive_hello(link, 2, conn_id=stage.our_conn_id(link) ^ uid)
        events = stage.mesh.collect()
        survivor = links[order.index(1)]
        assert [view.link for view in stage.mesh.links() if view.state is LinkState.PENDING] == [survivor]
        ups = [event.link for event in events if isinstance(event, LinkUp)]
        downs = [event.link for event in events if isinstance(event, LinkDown)]
        assert ups[-1] == survivor
        assert downs == ups[:-1]


def test_a_replaced_link_goes_down_before_the_new_one_comes_up() -> None:
    stage = Stage()
    first, second = stage.accept(), stage.accept()
    assert first is not None
    assert second is not None
    stage.receive_hello(first, 2, conn_id=stage.our_conn_id(first) ^ 9)
    stage.mesh.collect()
    stage.receive_hello(second, 2, conn_id=stage.our_conn_id(second) ^ 3)
    kinds = [type(event) for event in stage.mesh.collect()]
    assert kinds.index(CloseLink) < kinds.index(LinkDown) < kinds.index(LinkUp)


def test_equal_uids_end_both() -> None:
    stage = Stage()
    for link in (stage.accept(), stage.accept()):
        assert link is not None
        stage.receive_hello(link, 2, conn_id=stage.our_conn_id(link) ^ 7)
    assert len(_of(CloseLink, stage.mesh.collect())) == 2
    assert not stage.mesh.links()


def test_the_dialling_end_closes_a_losing_connection() -> None:
    stage = Stage()
    winner = stage.meet(2)
    link = _dial(stage, "10.0.0.3")
    stage.receive_hello(link, 2, conn_id=stage.our_conn_id(link) ^ (1 << 64) - 1)
    assert CloseLink(link, "there is another connection to the same peer") in stage.mesh.collect()
    assert [view.link for view in stage.mesh.links()] == [winner]
    (view,) = stage.mesh.target_views()
    assert (view.state, view.reason, view.peer) == (TargetState.PENDING, None, 2)


def _duplicates() -> tuple[Stage, LinkId, LinkId]:
    """A link, and an inbound connection of the same peer that lost against it."""
    stage = Stage()
    winner, loser = stage.accept(), stage.accept()
    assert winner is not None
    assert loser is not None
    stage.receive_hello(winner, 2, conn_id=stage.our_conn_id(winner) ^ 1)
    stage.receive_hello(loser, 2, conn_id=stage.our_conn_id(loser) ^ 2)
    stage.mesh.collect()
    return stage, winner, loser


def test_the_accepting_end_leaves_it_to_the_other_to_close() -> None:
    stage, winner, loser = _duplicates()
    assert {view.link: view.state for view in stage.mesh.links()}[loser] is LinkState.DUPLICATE
    assert Heartbeat() in stage.sent(winner)
    stage.mesh.closed(loser, "closed by the peer", stage.now)
    stage.pass_time(20)
    assert [view.link for view in stage.mesh.links()] == [winner]


def test_a_duplicate_that_stays_open_replaces_a_silent_link() -> None:
    stage, winner, loser = _duplicates()
    events = stage.pass_time(DUPLICATE_SECONDS)
    assert CloseLink(winner, "there is another connection to the same peer") in events
    assert [event.link for event in events if isinstance(event, LinkUp)] == [loser]


def test_a_duplicate_does_not_replace_an_active_link() -> None:
    stage, winner, loser = _duplicates()
    stage.pass_time(1)
    stage.give(winner, Heartbeat())
    events = stage.pass_time(DUPLICATE_SECONDS)
    assert [event.link for event in events if isinstance(event, CloseLink)] == [loser]


def test_a_duplicate_replaces_a_link_that_ends() -> None:
    stage, winner, loser = _duplicates()
    stage.mesh.closed(winner, "connection reset", stage.now)
    kinds = [type(event) for event in stage.mesh.collect() if isinstance(event, LinkUp | LinkDown)]
    assert kinds == [LinkDown, LinkUp]
    assert [view.link for view in stage.mesh.links()] == [loser]


def test_gossip_on_a_duplicate_is_processed_but_not_control_messages() -> None:
    stage, _, loser = _duplicates()
    stage.tell(loser, 2, summary(2, 1, version=3))
    stage.give(loser, Control(0, 0, b""))
    assert stage.mesh.peers()[PeerName(2)].version == 3
    assert not stage.sent(loser)


def _twins(is_tulle: bool = True) -> tuple[Stage, LinkId, LinkId]:
    """A link, and a connection of another process under the same name."""
    stage = Stage()
    first = stage.meet(2, is_tulle=is_tulle)
    second = stage.meet(2, uid=99, is_tulle=is_tulle)
    stage.mesh.collect()
    return stage, first, second


def test_a_restarted_peer_replaces_its_closed_old_link() -> None:
    stage, first, second = _twins()
    stage.mesh.closed(first, "connection reset", stage.now)
    assert [view.link for view in stage.mesh.links()] == [second]
    assert not stage.mesh.problems(ProblemKind.NAMES, stage.now.mono)


def test_a_restarted_peer_replaces_its_silent_old_link() -> None:
    for is_tulle, patience in ((True, NAME_CHECK_SECONDS), (False, WEAVE_NAME_CHECK_SECONDS)):
        stage, first, second = _twins(is_tulle)
        assert (HeartbeatRequest() if is_tulle else Heartbeat()) in stage.sent(first)
        stage.pass_time(patience - 0.1)
        assert {view.link for view in stage.mesh.links()} == {first, second}
        stage.pass_time(0.1)
        assert [view.link for view in stage.mesh.links()] == [second]
        assert not stage.mesh.problems(ProblemKind.NAMES, stage.now.mono)


@pytest.mark.parametrize("is_tulle", [True, False])
def test_the_second_host_with_the_same_peer_id_is_refused_with_a_reason(is_tulle: bool) -> None:
    stage, first, second = _twins(is_tulle)
    stage.give(first, Heartbeat())
    (close,) = _of(CloseLink, stage.mesh.collect())
    assert isinstance(close, CloseLink)
    assert close.link == second
    assert "have the same name" in close.reason
    assert "--name" in close.reason
    assert bool(close.final_message) is is_tulle
    assert (CloseReason(close.reason) in stage.sessions[second].sent) is is_tulle
    assert stage.mesh.problems(ProblemKind.NAMES, stage.now.mono) == [close.reason]
    stage.pass_time(700)
    assert not stage.mesh.problems(ProblemKind.NAMES, stage.now.mono)


def test_repeated_connections_of_a_host_with_the_same_peer_id_are_one_problem() -> None:
    stage, first, _ = _twins()
    warnings = []
    for port in (40001, 40002, 40003):
        stage.give(first, Heartbeat())
        events = stage.mesh.collect()
        warnings += [event for event in events if isinstance(event, Log) and event.level == "warning"]
        again = stage.accept(("10.0.0.2", port))
        assert again is not None
        stage.receive_hello(again, 2, uid=99)
    assert len(warnings) == 1
    (problem,) = stage.mesh.problems(ProblemKind.NAMES, stage.now.mono)
    assert "leave the original alone" in problem


def test_messages_during_a_peer_id_conflict_are_processed_after_it() -> None:
    stage, first, second = _twins()
    stage.tell(second, 2, summary(2, 1, uid=99, version=3))
    stage.give(second, Control(0, 0, b""))
    assert stage.mesh.peers()[PeerName(2)].version == 0
    stage.mesh.closed(first, "connection reset", stage.now)
    assert stage.mesh.peers()[PeerName(2)].version == 3
    assert _of(TransportControl, stage.mesh.collect())


def test_too_many_messages_during_a_peer_id_conflict_close_the_connection() -> None:
    stage, first, second = _twins()
    stage.give(second, *[GossipMessage("c", PeerName(2), bytes(1 << 20))] * 5)
    assert [event.link for event in _of(CloseLink, stage.mesh.collect())] == [second]
    assert [view.link for view in stage.mesh.links()] == [first]


def test_a_dialled_host_with_the_same_peer_id_is_shown_with_the_reason_and_retried() -> None:
    stage = Stage()
    first = stage.meet(2)
    link = _dial(stage, "10.0.0.7")
    stage.receive_hello(link, 2, uid=99)
    stage.give(first, Heartbeat())
    (view,) = stage.mesh.target_views()
    assert "have the same name" in (view.reason or "")
    assert not view.never
    assert _of(Dial, stage.pass_time(10))


def test_a_heartbeat_request_is_answered_immediately() -> None:
    stage = Stage()
    link = stage.meet(2)
    stage.sent(link)
    stage.give(link, HeartbeatRequest())
    assert Heartbeat() in stage.sent(link)


def test_a_closing_message_closes_the_link_and_shows_its_reason() -> None:
    stage = Stage()
    link = _dial(stage)
    stage.receive_hello(link, 2)
    stage.sessions[link].sent.clear()
    stage.give(link, CloseReason("no room\x1b[31m " + "x" * 5000))
    (close,) = _of(CloseLink, stage.mesh.collect())
    assert isinstance(close, CloseLink)
    assert not close.final_message
    (view,) = stage.mesh.target_views()
    assert (view.reason or "").startswith("refused by the peer: no room?[31m xx")
    assert len(view.reason or "") < 600


def test_a_connection_to_ourselves_is_closed_at_both_ends_and_not_retried() -> None:
    stage = Stage()
    ours = _dial(stage)
    accepted = stage.accept()
    assert accepted is not None
    stage.receive_hello(accepted, 1, conn_id=stage.our_conn_id(ours))
    assert {event.link for event in _of(CloseLink, stage.mesh.collect())} == {ours, accepted}
    (view,) = stage.mesh.target_views()
    assert view.never
    assert "this host itself" in (view.reason or "")
    assert not _of(Dial, stage.pass_time(1000))
    assert not stage.mesh.problems(ProblemKind.NAMES, stage.now.mono)


def test_another_host_with_our_peer_id_is_not_dialled_again() -> None:
    stage = Stage()
    link = _dial(stage)
    stage.receive_hello(link, 1, uid=5)
    (close,) = _of(CloseLink, stage.mesh.collect())
    assert isinstance(close, CloseLink)
    assert "same name" in close.reason
    assert not _of(Dial, stage.pass_time(1000))
    (view,) = stage.mesh.target_views()
    assert view.never
    assert "same name" in (view.reason or "")


def test_no_transports_in_common_is_retried() -> None:
    stage = Stage()
    link = _dial(stage)
    stage.receive_hello(link, 2, transports=("pigeon",))
    (view,) = stage.mesh.target_views()
    assert "no transports in common" in (view.reason or "")
    assert _of(Dial, stage.pass_time(100))


def test_bad_bytes_close_and_show_the_reason() -> None:
    stage = Stage()
    link = _dial(stage)

    def refuse(data: bytes) -> list[object]:
        raise BadMessage("the other end is not a mesh peer")

    stage.sessions[link].receive = refuse  # type: ignore[method-assign,assignment]
    stage.mesh.received(link, b"GET /", stage.now)
    (close,) = _of(CloseLink, stage.mesh.collect())
    assert close == CloseLink(link, "the other end is not a mesh peer")
    assert isinstance(close, CloseLink)
    assert close.final_message == b"hello"
    assert stage.mesh.target_views()[0].reason == "the other end is not a mesh peer"
    stage.mesh.received(link, b"more", stage.now)
    stage.mesh.closed(link, "late", stage.now)
    assert stage.mesh.pull(link, stage.now) == b""


def test_a_handshake_that_breaks_off_leaves_the_reason_that_the_last_one_gave() -> None:
    stage = Stage()

    def refuse(data: bytes) -> list[object]:
        raise BadMessage("another password")

    def again() -> LinkId:
        assert _of(Dial, stage.pass_time(30)) == [Dial(TARGET)]
        return stage.dialled(TARGET)

    link = _dial(stage)
    stage.sessions[link].receive = refuse  # type: ignore[method-assign,assignment]
    stage.mesh.received(link, b"sealed", stage.now)
    stage.mesh.closed(again(), "reset", stage.now)
    assert stage.mesh.target_views()[0].reason == "another password"
    link = again()
    stage.receive_hello(link, 2)
    stage.mesh.closed(link, "lost", stage.now)
    stage.mesh.closed(again(), "reset", stage.now)
    assert stage.mesh.target_views()[0].reason == "reset"


def test_invalid_features_close_the_connection() -> None:
    stage = Stage()
    link = stage.accept()
    assert link is not None
    stage.give(link, Features({}))
    assert _of(CloseLink, stage.mesh.collect())


def test_messages_after_a_closing_message_are_ignored() -> None:
    stage = Stage()
    link = stage.meet(2)
    stage.mesh.collect()
    bad = Control(9, 0, b"")
    stage.give(link, bad, GossipMessage("topology", PeerName(2), b"rubbish"))
    assert len(_of(CloseLink, stage.mesh.collect())) == 1


@pytest.mark.parametrize("known", [False, True])
def test_discovered_addresses_must_belong_to_known_peers(known: bool) -> None:
    stage = Stage()
    neighbour = stage.meet(3)
    stage.tell(neighbour, 3, summary(3, 1, 2, version=2))
    (dial,) = _of(Dial, stage.pass_time(2))
    assert dial == Dial(TARGET)
    link = stage.dialled(TARGET)
    stage.receive_hello(link, 2 if known else 8)
    closes = _of(CloseLink, stage.mesh.collect())
    assert bool(closes) is not known


def test_a_handshake_that_stalls_ends() -> None:
    stage = Stage()
    link = stage.accept()
    events = stage.pass_time(10)
    assert [event.link for event in events if isinstance(event, CloseLink)] == [link]


def test_a_silent_link_ends_after_a_minute_and_heartbeats_go_out() -> None:
    stage = Stage()
    link = stage.meet(2)
    events = stage.pass_time(59)
    assert Heartbeat() in stage.sent(link)
    assert not _of(CloseLink, events)
    (close,) = _of(CloseLink, stage.pass_time(1))
    assert close == CloseLink(link, "no data arrived for 60 s")


def test_the_limit_on_links_holds() -> None:
    stage = Stage(conn_limit=2)
    handshakes = [stage.accept((f"10.0.0.{peer}", 4)) for peer in (2, 3, 4)]
    for peer, link in zip((2, 3, 4), handshakes, strict=True):
        assert link is not None
        stage.receive_hello(link, peer)
    (close,) = _of(CloseLink, stage.mesh.collect())
    assert isinstance(close, CloseLink)
    assert "--conn-limit 2" in close.reason
    assert CloseReason(close.reason) in stage.sessions[close.link].sent


def test_terminations_are_counted() -> None:
    stage = Stage()
    stage.mesh.closed(stage.meet(2), "reset", stage.now)
    link = stage.accept()
    assert link is not None
    stage.mesh.closed(link, "reset", stage.now)
    assert stage.mesh.terminations == 1


def test_a_dial_that_is_not_wanted_any_more_is_closed() -> None:
    stage = Stage()
    link = stage.dialled(TARGET)
    assert _of(CloseLink, stage.mesh.collect()) == [CloseLink(link, "this target is not wanted any more")]


def _logged(stage: Stage) -> list[str]:
    """The messages since the last call, without those at debug level and without the sender."""
    lines = [event for event in stage.mesh.collect() if isinstance(event, Log) and event.level != "debug"]
    return [line.text.partition(": ")[2] for line in lines]


def test_a_host_that_is_refused_again_and_again_is_logged_once() -> None:
    stage = Stage()

    def attempt(port: int) -> list[str]:
        link = stage.accept(("10.0.0.2", port))
        assert link is not None
        stage.receive_hello(link, 1, uid=77)  # with our peer ID
        return _logged(stage)

    (reason,) = attempt(40000)
    for port in range(40001, 40100):
        stage.pass_time(30)
        assert attempt(port) == []
    stage.pass_time(MEMORY_SECONDS)
    assert attempt(40000) == [reason]


def test_a_host_that_is_repeatedly_refused_for_its_gossip_is_logged_once() -> None:
    channel = RecordingChannel()
    stage = Stage(channels=(channel,))

    def attempt() -> LinkId:
        stage.pass_time(30)
        link = stage.meet(2)
        stage.give(link, GossipMessage(channel.name, PeerName(2), b"red"))
        return link

    channel.error = Incompatible("another ring")
    attempt()
    assert _logged(stage) == ["connected", "another ring"]
    attempt()
    assert _logged(stage) == []

    channel.error = None
    stage.mesh.closed(attempt(), "it has stopped", stage.now)
    assert _logged(stage) == ["it has stopped"]
    channel.error = Incompatible("another ring")
    attempt()
    assert _logged(stage) == ["connected", "another ring"], "after a working link, a refusal is news again"


@pytest.mark.gate
def test_unauthenticated_connections_cannot_fill_the_log() -> None:
    """Their addresses and their reasons can differ each time."""
    stage, lines = Stage(), []
    for number in range(1, 201):
        stage.pass_time(0.1)
        link = stage.accept((f"192.0.2.{number}", 4000))
        assert link is not None
        stage.mesh.closed(link, f"reason {number}", stage.now)
        lines += _logged(stage)
    assert 10 <= len(lines) <= 25
