"""Only lasting overload slows gossip down, and only while it lasts."""

from tulle.node.hold_down import MAX_SECONDS, HoldDown


def after(delays: list[float]) -> float:
    hold_down = HoldDown()
    for second, delay in enumerate(delays):
        hold_down.note_delay(delay, second)
    return hold_down.seconds


def test_usual_delays_hold_nothing_down() -> None:
    assert after([0.002] * 100) == 0


def test_one_pause_of_the_machine_is_no_overload() -> None:
    assert after([0.0] * 10 + [60.0]) == 0


def test_the_hold_down_begins_and_ends_with_the_overload() -> None:
    assert MAX_SECONDS / 2 < after([0.2] * 20) < MAX_SECONDS
    assert after([0.2] * 10 + [0.001] * 15) == 0


def test_a_failure_suspends_the_hold_down_but_constant_failures_do_not_end_it() -> None:
    hold_down, is_held = HoldDown(), []
    for second in range(60):
        hold_down.note_delay(0.2, second)
        hold_down.note_failures(max(0, second - 29), second)
        is_held.append(hold_down.seconds > 0)
    assert is_held[29:31] == [True, False]
    assert sum(is_held[30:]) > 20
