"""The replay window, also against a plain set that remembers everything."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.datapath.sleeve.replay_window import REACH, ReplayWindow


def test_a_sequence_number_is_accepted_once() -> None:
    window = ReplayWindow()
    assert window.is_fresh(0)
    window.mark(0)
    assert not window.is_fresh(0)
    assert window.is_fresh(1)


def test_reordering_is_allowed_within_the_window() -> None:
    window = ReplayWindow()
    window.mark(10 * REACH)
    assert window.is_fresh(9 * REACH + 64)
    assert not window.is_fresh(9 * REACH - 64)


def test_a_jump_beyond_the_window_resets_it_and_refuses_old_numbers() -> None:
    window = ReplayWindow()
    for number in range(0, 3 * REACH, 7):
        window.mark(number)
    window.mark(1 << 47)
    assert not window.is_fresh(3 * REACH)
    assert window.is_fresh((1 << 47) - REACH + 64)


def test_the_expected_number_covers_a_whole_unit() -> None:
    window = ReplayWindow()
    window.mark(100, 46)
    window.mark(50, 10)
    assert window.next == 146


@given(st.lists(st.integers(0, 3 * REACH) | st.integers(0, 300), max_size=200))
def test_no_number_is_accepted_twice(numbers: list[int]) -> None:
    window, seen, top = ReplayWindow(), set[int](), 0
    for number in numbers:
        fresh = window.is_fresh(number)
        if number in seen:
            assert not fresh
        elif number > top - REACH:
            assert fresh
        if fresh:
            window.mark(number)
            seen.add(number)
            top = max(top, number)


@pytest.mark.parametrize("first", [1, 63, 64, 100, 5 * REACH + 7])
def test_a_window_can_start_later(first: int) -> None:
    window = ReplayWindow(first)
    assert window.next == first
    assert not any(window.is_fresh(number) for number in (0, first // 2, first - 1))
    assert all(window.is_fresh(number) for number in (first, first + 1, first + 64, first + 2 * REACH))
    window.mark(first)
    assert [window.is_fresh(number) for number in (first - 1, first, first + 1)] == [False, False, True]
