import math

import pytest

from names.builders import OTHER, START, THIRD, entry
from tulle.names import entries_before_peer as module
from tulle.names.entries_before_peer import CHECK_INTERVAL, MAX_WAIT, EntriesBeforePeer

LATER = START.later(CHECK_INTERVAL)


def test_no_entry_waits_initially() -> None:
    early = EntriesBeforePeer()
    assert early.next_deadline() == math.inf
    assert early.take({OTHER}, START) == []


def test_entries_wait_for_their_origin() -> None:
    early = EntriesBeforePeer()
    early.add(entry("a"), START)
    early.add(entry("b", THIRD), START)
    assert early.take({OTHER}, START) == []
    assert early.next_deadline() == LATER.mono
    assert early.take({OTHER}, LATER) == [entry("a")]
    assert early.take({OTHER}, LATER.later(CHECK_INTERVAL)) == []
    assert early.take({THIRD}, LATER.later(2 * CHECK_INTERVAL)) == [entry("b", THIRD)]
    assert early.next_deadline() == math.inf


def test_of_several_states_the_newest_waits() -> None:
    early = EntriesBeforePeer()
    for version in (1, 3, 2):
        early.add(entry(version=version), START)
    assert early.take({OTHER}, LATER) == [entry(version=3)]


def test_entries_that_wait_too_long_are_dropped() -> None:
    early = EntriesBeforePeer()
    early.add(entry("a"), START)
    early.add(entry("b"), START.later(MAX_WAIT - 1))
    assert early.take(set(), START.later(MAX_WAIT)) == []
    assert early.next_deadline() == math.inf
    assert early.take({OTHER}, START.later(2 * MAX_WAIT)) == []


def test_the_number_of_waiting_entries_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_ENTRIES", 3)
    early = EntriesBeforePeer()
    for number in range(10):
        early.add(entry(f"n{number}"), START)
    assert len(early.take({OTHER}, LATER)) == 3
    for number in range(10):
        early.add(entry(f"n{number}"), LATER)
        early.add(entry(f"n{number}", version=1), LATER)
    much_later = LATER.later(MAX_WAIT)
    assert early.take(set(), much_later) == []
    early.add(entry("room again"), much_later)
    assert len(early.take({OTHER}, much_later.later(1))) == 1
