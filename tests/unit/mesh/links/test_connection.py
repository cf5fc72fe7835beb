"""One connection's deadlines, heartbeats and view."""

from mesh.builders import FakeSession, at, make_link
from tulle.mesh.links.connection import (
    DUPLICATE_SECONDS,
    HANDSHAKE_SECONDS,
    HEARTBEAT_SECONDS,
    TIMEOUT_SECONDS,
    Link,
)
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.views import LinkState
from tulle.mesh.wire_protocol import Heartbeat


def test_the_first_bytes_are_queued_immediately() -> None:
    assert make_link(peer=None).queue.take_raw() == b"hello"


def test_a_handshake_has_ten_seconds_however_much_is_sent() -> None:
    link = make_link(peer=None)
    link.receive(b"x", at(9))
    assert not link.timed_out(at(9.9))
    assert link.timed_out(at(HANDSHAKE_SECONDS))


def test_a_link_lives_as_long_as_something_is_heard() -> None:
    link = make_link()
    link.promote(at(0))
    link.receive(b"x", at(50))
    assert not link.timed_out(at(TIMEOUT_SECONDS + 49))
    assert link.timed_out(at(TIMEOUT_SECONDS + 50))


def test_heartbeats() -> None:
    link = make_link()
    link.promote(at(0))
    assert link.next_deadline == HEARTBEAT_SECONDS
    link.tick(at(HEARTBEAT_SECONDS - 1))
    assert link.queue.take() is None
    link.tick(at(HEARTBEAT_SECONDS))
    assert link.queue.take() == Heartbeat()
    assert link.next_deadline == 2 * HEARTBEAT_SECONDS


def test_a_duplicate_waits_a_moment() -> None:
    link = make_link()
    link.wait_as_duplicate(at(3))
    assert link.next_deadline == 3 + DUPLICATE_SECONDS
    assert not link.is_up


def test_the_view_shows_the_state_of_a_link() -> None:
    link = make_link(4, peer=2, conn_uid=77)
    link.promote(at(1))
    link.receive(b"123", at(2))
    view = link.view()
    assert (view.link, view.peer, view.nickname, view.conn_uid) == (4, 2, "h2", 77)
    assert (view.state, view.last_heard) == (LinkState.PENDING, 2)
    link.set_established(True)
    assert link.view().state is LinkState.ESTABLISHED
    link.set_established(False)
    assert link.view().state is LinkState.PENDING
    before = Link(LinkId(1), ("10.0.0.9", 1), ("10.0.0.1", 2), True, FakeSession(), at(0)).view()
    assert (before.peer, before.nickname, before.state) == (None, "", LinkState.HANDSHAKE)
