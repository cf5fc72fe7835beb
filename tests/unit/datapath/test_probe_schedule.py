"""Failed paths share one budget, and a late daemon waits longer for replies."""

import pytest

from tulle.datapath.echo import LOST_AFTER, EchoMonitor
from tulle.datapath.probe_schedule import RETRIES_PER_SECOND, ProbeSchedule


@pytest.mark.parametrize("paths", [10, 200])
def test_failed_paths_take_turns_within_the_budget(paths: int) -> None:
    schedule = ProbeSchedule()
    monitors = [EchoMonitor(0, schedule) for _ in range(paths)]
    turns = [
        (step / 10, monitor) for step in range(600) for monitor in monitors if monitor.due_probes(step / 10)
    ]
    later = [monitor for at, monitor in turns if at >= 20]
    assert len(later) == pytest.approx(40 * RETRIES_PER_SECOND, rel=0.02)
    assert set(later) == set(monitors)


def test_a_daemon_that_always_runs_late_still_detects_a_failure() -> None:
    monitor = EchoMonitor(0)
    for sequence, _ in monitor.due_probes(0):
        monitor.answered(sequence, 0.001)
    assert monitor.healthy
    for _ in range(LOST_AFTER + 2):
        monitor.due_probes(monitor.next_probe + 0.4)
    assert not monitor.healthy


def test_only_timeouts_for_daemons_grow_while_this_daemon_runs_late() -> None:
    schedule = ProbeSchedule()
    monitor = EchoMonitor(0, schedule)
    usual = monitor.timeout()
    schedule.load.sample(0.4, 3, 1)
    assert schedule.load.extra_probe_timeout > 1
    assert monitor.timeout() == usual
    schedule.load.sample(0.001, 3, 15)
    assert schedule.load.extra_probe_timeout == 0
