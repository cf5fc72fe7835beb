"""Only lasting overload slows gossip down, in proportion, and only while it lasts."""

import pytest

from tulle.mesh.load import MAX_SECONDS, Load


def after(delays: list[float], hosts: int = 50) -> Load:
    load = Load()
    for second, delay in enumerate(delays):
        load.sample(delay, hosts, second)
    return load


def test_usual_delays_cause_no_batches() -> None:
    assert after([0.002] * 100).batch_interval == 0


def test_one_pause_of_the_machine_is_no_overload() -> None:
    assert after([0.0] * 10 + [60.0]).batch_interval == 0


def test_batching_begins_and_ends_with_the_overload() -> None:
    assert MAX_SECONDS / 2 < after([0.2] * 20).batch_interval <= MAX_SECONDS
    assert after([0.2] * 10 + [0.001] * 15).batch_interval == 0


@pytest.mark.parametrize("hosts", [2, 16, 17, 100])
def test_gossip_is_never_delayed_by_a_second_without_a_report(hosts: int) -> None:
    slightly_late, starved = after([0.02] * 60, hosts), after([0.5] * 60, hosts)
    assert 0 < slightly_late.batch_interval < 1
    assert not slightly_late.is_overloaded
    assert starved.batch_interval > 2
    assert starved.is_overloaded


def test_a_failure_suspends_the_batching_but_constant_failures_do_not_end_it() -> None:
    load, is_batching = Load(), []
    for second in range(60):
        load.sample(0.2, 50, second)
        load.note_failures(max(0, second - 29), second)
        is_batching.append(load.batch_interval > 0)
    assert is_batching[29:31] == [True, False]
    assert sum(is_batching[30:]) > 20
