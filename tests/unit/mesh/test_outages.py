"""What is kept of hosts without a daemon."""

import math

from msgspec.structs import replace

from tulle.datapath.outages import Outage, Outages
from tulle.datapath.tables import Hop, ShortId, Tables, Tree
from tulle.mesh.outages import NOTICE, RESTART, SILENCE, Kept
from tulle.mesh.peername import PeerName
from tulle.node.missed_time import MissedTime

ONE, TWO, THREE = map(PeerName, (1, 2, 3))
HOP = Hop("10.0.0.2", "10.0.0.1")


def test_a_hop_is_used_for_a_while_and_then_dropped_once() -> None:
    recent = Kept[Hop](NOTICE)
    assert recent.next_deadline() == math.inf
    recent.put(ONE, HOP, 10.0)
    recent.put(TWO, HOP, 11.0)
    assert recent.values == {ONE: HOP, TWO: HOP}
    assert recent.next_deadline() == 10.0 + NOTICE
    assert not recent.expire(10.0)
    assert recent.expire(10.0 + NOTICE)
    assert recent.values == {TWO: HOP}
    assert not recent.expire(10.0 + NOTICE)


def test_a_returning_neighbour_is_removed_from_the_recent_ones() -> None:
    recent = Kept[Hop](NOTICE)
    recent.put(ONE, HOP, 10.0)
    recent.drop(ONE)
    recent.drop(TWO)
    assert recent.values == {}
    assert recent.next_deadline() == math.inf


def test_a_returning_host_may_have_missed_changes_since_it_left() -> None:
    missed = MissedTime(100.0)
    assert missed.update({ONE, TWO}, 110.0) == 100.0, "an earlier life may have known them"
    assert missed.update({ONE, TWO}, 120.0) is None
    assert missed.update({ONE}, 500.0) is None
    assert missed.update(set(), 600.0) is None
    assert missed.update({ONE, TWO}, 700.0) == 500.0 - SILENCE
    assert missed.update({TWO}, 800.0) is None
    assert missed.update({ONE, TWO}, 900.0) == 800.0 - SILENCE


def test_a_new_host_has_missed_nothing() -> None:
    missed = MissedTime(100.0)
    missed.update({ONE}, 110.0)
    assert missed.update({ONE, TWO, THREE}, 120.0) is None


def test_a_neighbour_that_was_suspended_may_have_missed_changes() -> None:
    missed = MissedTime(0.0)
    assert missed.frames_pass(ONE) is None
    missed.frames_lost(ONE, 200.0)
    missed.frames_lost(ONE, 210.0)
    assert missed.frames_pass(TWO) is None
    assert missed.frames_pass(ONE) == 200.0 - SILENCE
    assert missed.frames_pass(ONE) is None


def reported(name: PeerName = TWO) -> Outage:
    return Outage(ShortId(2), name, 5.0, frozenset({ONE, THREE}))


def test_a_report_replaces_only_what_is_no_longer_right() -> None:
    """The relay to a host has new tables when this daemon restarts, and a direct neighbour has not."""
    relayed = Outages(Tables(ShortId(1), {}, {ShortId(2): HOP}, {ShortId(2): Tree(HOP.id)}), 0.0)
    assert relayed.learn(reported())
    assert relayed.known == {ShortId(2): reported()}
    assert not relayed.learn(reported(THREE)), "what is known by name is not replaced"
    direct = Outages(Tables(ShortId(1), {ShortId(2): HOP}, {ShortId(2): HOP}), 0.0)
    assert not direct.learn(reported())


def test_reports_do_not_bring_back_a_host_that_a_user_removed() -> None:
    outages = Outages(Tables(), 0.0)
    outages.learn(reported())
    assert outages.forget(TWO, None)
    assert not outages.learn(reported())
    outages.remove_returned({ShortId(2): TWO}, frozenset({TWO}))
    assert outages.learn(reported()), "it has been there again since"


def test_reports_do_not_bring_back_a_host_that_is_not_expected() -> None:
    outages = Outages(Tables(), 0.0)
    outages.learn(replace(reported(), direct=HOP))
    outages.answered(ShortId(2), 6.0, lambda _: False)
    assert outages.expire(6.0 + RESTART)
    assert not outages.learn(reported())


def test_a_silent_host_may_be_reported_again() -> None:
    outages = Outages(Tables(), 0.0)
    outages.learn(reported())
    assert outages.expire(5.0 + SILENCE)
    assert outages.learn(reported())
