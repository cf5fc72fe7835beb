"""When frames go over to another transport, and when they do not yet."""

from tulle.datapath.transport import Neighbour
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peername import PeerName
from tulle.node.transport_choice import (
    FAILURE_MEMORY,
    GRACE,
    MAX_TRIAL,
    NEW_LINK_TIMEOUT,
    TRIAL,
    TransportChoice,
)

NEAR = Neighbour(LinkId(1), PeerName(2), None, "10.0.0.2", "10.0.0.1", 5, True, False)


def choice() -> TransportChoice:
    """Both transports work, and the better one is in use."""
    both = TransportChoice(NEAR, ("fast", "slow"), ("fast", "slow"), 0.0)
    both.works("slow", 0.0)
    both.works("fast", 0.0)
    both.chosen = both.best(0.0)
    assert both.chosen == "fast"
    return both


def review(both: TransportChoice, now: float) -> str | None:
    both.chosen = both.best(now)
    return both.chosen


def flap(both: TransportChoice, now: float) -> float:
    """The better transport fails and works again; for how long it is on trial."""
    both.fails("fast", now)
    review(both, now)
    both.works("fast", now + 1)
    return both.next_review() - (now + 1)


def test_a_failed_transport_is_on_trial_before_it_is_used_again() -> None:
    both = choice()
    both.fails("fast", 10.0)
    assert review(both, 10.0) == "slow"
    both.works("fast", 11.0)
    assert review(both, 11.0) == "slow"
    assert both.trial("fast", 12.0) == TRIAL - 1
    assert both.next_review() == 11.0 + TRIAL
    assert review(both, 11.0 + TRIAL) == "fast"
    assert both.next_review() == float("inf")


def test_a_transport_on_trial_is_used_if_there_is_no_other() -> None:
    both = choice()
    both.fails("fast", 10.0)
    both.fails("slow", 10.5)
    assert review(both, 10.5) is None
    both.works("fast", 11.0)
    assert review(both, 11.0) == "fast"
    both.works("slow", 11.1)
    assert review(both, 11.1) == "fast"
    assert both.trial("fast", 11.2) is None


def test_the_trial_of_an_unstable_transport_grows_up_to_a_maximum() -> None:
    both = choice()
    trials = [flap(both, 10.0 + 2 * turn) for turn in range(10)]
    assert trials[:2] == [TRIAL, TRIAL]
    assert trials == sorted(trials)
    assert trials[-1] == MAX_TRIAL


def test_old_failures_are_forgotten() -> None:
    both = choice()
    for turn in range(5):
        flap(both, 10.0 + turn)
    both.fails("fast", 100.0)
    review(both, 100.0)
    both.works("fast", 100.0 + FAILURE_MEMORY + 1)
    assert review(both, 100.0 + FAILURE_MEMORY + 1) == "fast"


def test_a_transport_that_the_other_end_lacks_is_never_chosen() -> None:
    alone = TransportChoice(NEAR, ("slow",), ("slow",), 0.0)
    alone.works("fast", 0.0)
    assert alone.best(0.0) is None
    assert alone.next_review() == NEW_LINK_TIMEOUT


def test_a_new_link_without_a_working_transport_is_reported_once() -> None:
    dead = TransportChoice(NEAR, ("fast", "slow"), ("fast", "slow"), 10.0)
    assert dead.next_review() == 10.0 + NEW_LINK_TIMEOUT
    assert not dead.take_doubt(9.9 + NEW_LINK_TIMEOUT)
    assert dead.take_doubt(10.0 + NEW_LINK_TIMEOUT)
    assert not dead.take_doubt(20.0 + NEW_LINK_TIMEOUT)
    assert dead.next_review() == float("inf")


def test_a_link_that_has_worked_is_not_reported() -> None:
    both = choice()
    both.fails("fast", 1.0)
    both.fails("slow", 1.0)
    assert review(both, 1.0) is None
    assert not both.take_doubt(NEW_LINK_TIMEOUT)


def test_a_new_link_waits_briefly_for_its_best_transport() -> None:
    fresh = TransportChoice(NEAR, ("fast", "slow"), ("fast", "slow"), 0.0)
    fresh.works("slow", 0.1)
    assert review(fresh, 0.1) is None
    assert fresh.next_review() == GRACE
    fresh.works("fast", 0.5)
    assert review(fresh, 0.5) == "fast"


def test_a_new_link_does_not_wait_for_an_unusable_transport() -> None:
    late = TransportChoice(NEAR, ("fast", "slow"), ("fast", "slow"), 0.0)
    late.works("slow", 0.1)
    assert review(late, GRACE) == "slow"
    late.works("fast", GRACE + 1)
    assert review(late, GRACE + 1) == "fast"
    hopeless = TransportChoice(NEAR, ("fast", "slow"), ("slow",), 0.0)
    hopeless.works("slow", 0.1)
    assert review(hopeless, 0.1) == "slow"


def test_a_link_that_waits_for_its_best_transport_is_not_cut_off() -> None:
    new = TransportChoice(NEAR, ("fast", "slow"), ("fast", "slow"), 0.0)
    assert not new.is_cut_off
    new.works("slow", 0.1)
    assert review(new, 0.1) is None
    assert not new.is_cut_off
    new.fails("slow", 0.2)
    assert new.is_cut_off
