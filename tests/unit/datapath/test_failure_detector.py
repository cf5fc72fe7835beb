"""How long the echoes to a silent host take on a machine whose CPUs are busy."""

import pytest

from tulle.datapath.tables import ShortId
from tulle.datapath.watch import FAILED_AFTER, RETRY, SUSPECT_FAILED_AFTER, FailureDetector

HOST = ShortId(7)


def echoes_until_failed(delay: float, suspects: set[ShortId]) -> list[float]:
    """The time of each echo, if each tick is ``delay`` seconds late."""
    detector, sent_at = FailureDetector(), []
    detector.set_targets({HOST: True}, suspects, 0.0)
    while True:
        now = detector.next_deadline() + delay
        echoes = detector.due_echoes(now)
        if detector.collect():
            return sent_at
        sent_at += len(echoes) * [now]


@pytest.mark.parametrize(("delay", "ticks"), [(0, 6), (0.05, 6), (0.15, 4), (0.4, 3), (60, 3)])
def test_a_late_daemon_catches_up_with_the_echoes_to_a_suspect(delay: float, ticks: int) -> None:
    sent_at = echoes_until_failed(delay, {HOST})
    assert (len(sent_at), len(set(sent_at))) == (SUSPECT_FAILED_AFTER, ticks)
    assert round(sent_at[-1] - sent_at[0], 3) >= RETRY * (SUSPECT_FAILED_AFTER - 1)


def test_a_host_that_may_only_restart_its_daemon_gets_echoes_one_by_one() -> None:
    assert len(set(echoes_until_failed(0.4, set()))) == FAILED_AFTER
