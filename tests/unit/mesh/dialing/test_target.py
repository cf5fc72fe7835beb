"""The attempts at one address."""

from random import Random

from mesh.builders import make_link
from tulle.mesh.dialing.target import DIAL_SECONDS, DialTarget
from tulle.mesh.views import DialFailure, LinkState, TargetState

ADDRESS = ("10.0.0.2", 6783)


def _target() -> DialTarget:
    return DialTarget(ADDRESS, 0.0, None)


def test_states_of_an_attempt() -> None:
    target = _target()
    assert target.state(None) is TargetState.WAITING
    target.dial(0.0)
    assert target.busy
    assert target.state(None) is TargetState.CONNECTING
    target.failed("refused", Random(0), 0.1)
    assert not target.busy
    assert target.state(None) is TargetState.FAILED
    target.dial(0.5)
    assert target.state(None) is TargetState.RETRYING
    link = make_link()
    target.opened(link)
    assert target.deadline is None
    link.state = LinkState.PENDING
    assert target.state(link) is TargetState.PENDING
    link.set_established(True)
    assert target.state(link) is TargetState.ESTABLISHED


def test_quick_failures_wait_less_than_slow_ones() -> None:
    quick, slow = _target(), _target()
    quick.dial(0.0)
    slow.dial(0.0)
    quick.failed("refused", Random(0), 0.1)
    slow.failed("timed out", Random(0), 3.0)
    assert quick.due - 0.1 < 0.5
    assert slow.due - 3.0 >= 1.0


def test_a_dial_without_an_answer_has_a_deadline() -> None:
    target = _target()
    assert target.deadline is None
    target.dial(5.0)
    assert target.deadline == 5.0 + DIAL_SECONDS


def test_a_link_that_lasted_is_dialled_again_immediately() -> None:
    target = _target()
    for mono in range(10):
        target.dial(mono)
        target.failed("timed out", Random(0), mono + 2)
    target.lost("closed", DialFailure.SILENT, up_since=20.0, rng=Random(0), mono=90.0)
    assert target.due == 90.0
    target.dial(90.0)
    target.failed("refused", Random(0), 90.0)
    assert target.due < 90.5


def test_a_link_that_did_not_last_waits() -> None:
    target = _target()
    target.lost("closed", DialFailure.SILENT, up_since=20.0, rng=Random(0), mono=30.0)
    assert target.due >= 31.0
    assert target.error == "closed"


def test_a_superseded_dial_is_no_failure() -> None:
    target = _target()
    target.error = "earlier"
    target.dial(0.0)
    target.superseded(Random(0), 1.0)
    assert target.error is None
    assert 1.0 < target.due < 1.5


def test_a_target_that_was_given_up_is_failed() -> None:
    target = _target()
    target.dial(0.0)
    target.give_up("our own")
    assert target.gave_up
    assert target.state(None) is TargetState.FAILED
