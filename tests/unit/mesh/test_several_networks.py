"""Two hosts that reach each other over several underlays: the one that a user specified, or a fallback."""

import pytest

from mesh.stage import Stage
from tulle.mesh.dialing.configured_targets import ConfiguredTargets
from tulle.mesh.mesh_events import (
    Address,
    CloseLink,
    Dial,
    HostAddresses,
    LinkDown,
    LinkId,
    LinkUp,
    MeshEvent,
)
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol import Heartbeat

PUBLIC: Address = ("198.51.100.2", 6783)
PRIVATE: Address = ("10.0.0.2", 6783)
PEER = PeerName(2)
NUMBERS = (0, 1 << 63, (1 << 64) - 1)
"""By which both ends choose if nobody has a preference."""


def dials(events: list[MeshEvent]) -> list[Address]:
    return [event.target for event in events if isinstance(event, Dial)]


def changes(events: list[MeshEvent]) -> list[type[MeshEvent]]:
    return [type(event) for event in events if isinstance(event, LinkUp | LinkDown | CloseLink)]


def connected(stage: Stage, target: Address, number: int = 0) -> LinkId:
    """A user has named this address, and the peer has answered there."""
    stage.mesh.connect([target[0]], False, stage.now)
    stage.pass_time(0)
    link = stage.dialled(target)
    stage.receive_hello(link, 2, number, preference=0)
    stage.mesh.connector.set_announced({PEER: HostAddresses((PUBLIC, PRIVATE))}, stage.now)
    return link


@pytest.mark.parametrize("number", NUMBERS)
def test_the_address_that_was_specified_last_is_used(number: int) -> None:
    for first, last in ((PUBLIC, PRIVATE), (PRIVATE, PUBLIC)):
        stage = Stage()
        connected(stage, first)
        stage.mesh.collect()
        connected(stage, last, number)
        assert changes(stage.mesh.collect()) == [CloseLink, LinkDown, LinkUp]
        assert [view.remote for view in stage.mesh.links()] == [last]
        assert dials(stage.pass_time(50)) == []


@pytest.mark.parametrize("number", NUMBERS)
def test_the_preference_of_the_other_end_is_used_too(number: int) -> None:
    stage = Stage()
    connected(stage, PUBLIC)
    stage.mesh.collect()
    link = stage.accept((PRIVATE[0], 40000))
    assert link is not None
    stage.receive_hello(link, 2, number, preference=7)
    assert changes(stage.mesh.collect()) == [CloseLink, LinkDown, LinkUp]


def test_another_underlay_is_used_while_the_preferred_one_fails() -> None:
    stage = Stage()
    link = connected(stage, PRIVATE)
    stage.mesh.set_established(link, True, stage.now)
    stage.pass_time(10)
    stage.mesh.set_established(link, False, stage.now)
    assert dials(stage.pass_time(2.5)) == [PUBLIC]
    stage.receive_hello(stage.dialled(PUBLIC), 2, NUMBERS[-1], preference=0)
    assert changes(stage.mesh.collect()) == [CloseLink, LinkDown, LinkUp]
    assert PRIVATE in dials(stage.pass_time(60))
    stage.receive_hello(stage.dialled(PRIVATE), 2, preference=0)
    assert [view.remote for view in stage.mesh.links()] == [PRIVATE]


def test_a_link_that_answers_stays_although_no_frames_pass() -> None:
    stage = Stage()
    link = connected(stage, PRIVATE)
    stage.mesh.set_established(link, True, stage.now)
    stage.mesh.set_established(link, False, stage.now)
    stage.give(link, Heartbeat())
    assert dials(stage.pass_time(20)) == []


def test_an_older_version_is_not_dialled_again() -> None:
    """It would choose by the numbers, and both ends might close different connections."""
    stage = Stage()
    stage.mesh.connect([PUBLIC[0]], False, stage.now)
    stage.pass_time(0)
    stage.receive_hello(stage.dialled(PUBLIC), 2)
    stage.mesh.connector.set_announced({PEER: HostAddresses((PUBLIC, PRIVATE))}, stage.now)
    stage.mesh.connect([PRIVATE[0]], False, stage.now)
    assert dials(stage.pass_time(30)) == []


def accepted(stage: Stage, source: Address, preference: int) -> LinkId:
    link = stage.accept((source[0], 40000))
    assert link is not None
    stage.receive_hello(link, 2, preference=preference)
    return link


def test_a_repeated_connect_does_not_outrank_a_later_connect_of_the_peer() -> None:
    stage = Stage()
    connected(stage, PUBLIC)
    sent = stage.mesh.connector.target_preferences()[PUBLIC[0]]
    for _ in range(2):
        stage.mesh.connect([PUBLIC[0]], False, stage.now)
    accepted(stage, PRIVATE, sent + 1)
    stage.mesh.collect()
    assert dials(stage.pass_time(30)) == []


def test_the_address_in_use_outranks_an_unreachable_earlier_address() -> None:
    stage = Stage()
    connected(stage, PUBLIC)
    for ip, _ in (PRIVATE, PUBLIC):
        stage.mesh.connect([ip], False, stage.now)
    preferences = stage.mesh.connector.target_preferences()
    assert preferences[PUBLIC[0]] > preferences[PRIVATE[0]]


def test_a_connect_to_the_fallback_outranks_the_peers_failed_address() -> None:
    stage = Stage()
    link = accepted(stage, PRIVATE, 7)
    stage.mesh.closed(link, "reset", stage.now)
    accepted(stage, PUBLIC, 0)
    stage.mesh.connect([PUBLIC[0]], False, stage.now)
    assert stage.mesh.connector.target_preferences()[PUBLIC[0]] > 7


def test_a_new_launch_peer_outranks_the_links_of_the_previous_run() -> None:
    saved: list[int] = []
    stage = Stage()
    stage.mesh.connector.restore_target_preferences({}, 0, saved.append)
    accepted(stage, PUBLIC, 7)
    assert saved == [7]

    stage = Stage()
    stage.mesh.connect([PRIVATE[0], PUBLIC[0]], True, stage.now)
    stage.mesh.connector.restore_target_preferences({PRIVATE[0]: None, PUBLIC[0]: 2}, 7, saved.append)
    preferences = stage.mesh.connector.target_preferences()
    assert preferences[PRIVATE[0]] > 7
    assert preferences[PUBLIC[0]] == 2
    accepted(stage, PUBLIC, 7)
    assert saved == [7]


def assert_link_is_renewed_once(stage: Stage) -> None:
    """The new link's handshake has the preference."""
    assert dials(stage.pass_time(0)) == [PUBLIC]
    link = stage.dialled(PUBLIC)
    stage.receive_hello(link, 2, preference=0)
    assert [view.link for view in stage.mesh.links()] == [link]
    assert dials(stage.pass_time(20)) == []


def test_the_peer_learns_the_preference_of_a_connect_by_dns_name() -> None:
    stage = Stage()
    connected(stage, PUBLIC)
    stage.mesh.connect(["two.example"], False, stage.now)
    stage.pass_time(0)
    stage.mesh.resolved("two.example", [PUBLIC[0]], stage.now)
    assert_link_is_renewed_once(stage)


def test_the_peer_learns_the_preference_of_a_connect_to_the_fallback() -> None:
    stage = Stage()
    stage.mesh.closed(accepted(stage, PRIVATE, 7), "reset", stage.now)
    accepted(stage, PUBLIC, 0)
    for _ in range(2):
        stage.mesh.connect([PUBLIC[0]], False, stage.now)
    assert_link_is_renewed_once(stage)
    stage.mesh.connect([PUBLIC[0]], False, stage.now)
    assert dials(stage.pass_time(0)) == []


def test_carrier_grade_nat_is_private_and_link_local_is_not() -> None:
    preference = ConfiguredTargets(6783).preference
    assert preference(("100.64.0.2", 6783)) == preference(PRIVATE) > preference(("fe80::2%eth0", 6783))
