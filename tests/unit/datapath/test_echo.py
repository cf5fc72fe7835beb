"""Echoes: their form, and when a path counts as lost or back."""

from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.datapath.echo import INTERVAL, SMALL, Echo, EchoMonitor, decode_reply
from tulle.errors import BadMessage

_OP = 4


def answer_to(question: bytes) -> bytes:
    """What the other kernel sends back: the same, with another operation."""
    return question[:_OP] + b"\x02" + question[_OP + 1 :]


def test_a_request_has_the_size_in_its_header() -> None:
    echo = Echo(uid=7, sequence=9, size=1390)
    assert len(echo.encode()) + 14 == 1390
    assert echo.encode()[:5] == b"tule\x01"
    assert decode_reply(answer_to(echo.encode())) == echo


def test_a_request_is_not_parsed_as_a_reply() -> None:
    with pytest.raises(BadMessage):
        decode_reply(Echo(7, 9, SMALL).encode())


def test_a_shortened_answer_is_refused() -> None:
    with pytest.raises(BadMessage):
        decode_reply(answer_to(Echo(7, 9, 1390).encode())[:-1])


@given(st.binary(max_size=60))
def test_garbage_is_a_bad_message(data: bytes) -> None:
    try:
        decode_reply(data)
    except BadMessage:
        return


class Path:
    """A path to monitor: turns at the times they are due, each question answered after ``delay`` or not at
    all.
    """

    def __init__(self) -> None:
        self.now = 100.0
        self.echoes = EchoMonitor(self.now)
        self.in_flight: list[tuple[float, int]] = []

    def step(self, full: float | None = 0.01, small: float | None = 0.01) -> None:
        """Go on to the next turn."""
        self.arrive(self.echoes.next_probe)
        self.now = max(self.now, self.echoes.next_probe)
        for sequence, is_full in self.echoes.due_probes(self.now):
            delay = full if is_full else small
            if delay is not None:
                self.in_flight.append((self.now + delay, sequence))

    def arrive(self, until: float) -> None:
        """Answers that come until then are heard at their time; each may bring the next turn forward."""
        while self.in_flight and min(self.in_flight)[0] <= min(until, self.echoes.next_probe):
            self.in_flight.sort()
            self.now, sequence = self.in_flight.pop(0)
            self.echoes.answered(sequence, self.now)

    def steps(self, delays: Iterable[float | None]) -> None:
        for delay in delays:
            self.step(delay)

    def settle(self) -> None:
        self.steps([0.01] * 4)
        assert self.echoes.healthy


def test_two_answers_make_a_path_healthy_immediately() -> None:
    path = Path()
    path.step()
    path.arrive(path.now + 0.1)
    assert path.echoes.healthy
    assert path.now == pytest.approx(100.01)
    assert path.echoes.rtt == pytest.approx(0.01)


def test_one_answer_now_and_then_is_not_enough() -> None:
    monitor, now = EchoMonitor(0.0), 0.0
    for _ in range(20):
        now = monitor.next_probe
        first, *_ = monitor.due_probes(now)
        monitor.answered(first[0], now)
        while now + 0.5 > monitor.next_probe:
            monitor.due_probes(monitor.next_probe)
        assert not monitor.healthy


def test_a_path_that_loses_half_of_the_probes_works_and_is_not_flooded() -> None:
    path = Path()
    asked = 0
    while path.now < 110:
        path.arrive(path.echoes.next_probe)
        path.now = max(path.now, path.echoes.next_probe)
        for sequence, _ in path.echoes.due_probes(path.now):
            asked += 1
            if asked % 2:
                path.in_flight.append((path.now + 0.001, sequence))
    assert path.echoes.healthy
    assert asked < 60


def test_a_new_path_is_probed_often_at_first() -> None:
    monitor = EchoMonitor(0.0)
    turns = []
    for _ in range(7):
        turns.append(monitor.next_probe)
        monitor.due_probes(turns[-1])
    assert turns == pytest.approx([0, 0.05, 0.15, 0.35, 0.75, 1.25, 1.75])


def test_small_probes_are_only_sent_after_large_ones_were_lost() -> None:
    path = Path()
    assert all(full for _, full in path.echoes.due_probes(path.now))
    path.steps([None] * 6)
    assert not all(full for _, full in path.echoes.due_probes(path.echoes.next_probe))


def test_a_path_without_answers_is_lost_within_two_seconds() -> None:
    path = Path()
    path.settle()
    silence = path.now
    while path.echoes.healthy:
        path.step(None)
    assert 1.0 <= path.now - silence <= 1.8


def test_a_few_missing_answers_do_not_lose_a_path() -> None:
    path = Path()
    path.settle()
    path.steps([None, None, 0.01, None, None, 0.01, 0.01])
    assert path.echoes.healthy


def test_check_now_probes_immediately_until_the_first_answer() -> None:
    path = Path()
    path.settle()
    path.echoes.set_interval(4, path.now)
    path.steps([0.01] * 3)
    path.arrive(path.now + 0.1)
    path.now += 0.3
    path.echoes.check_now(path.now)
    assert path.echoes.is_suspect
    assert path.echoes.next_probe == path.now
    path.step(0.01)
    path.arrive(path.now + 0.1)
    assert not path.echoes.is_suspect
    assert path.echoes.next_probe > path.now + INTERVAL


def test_check_now_detects_a_dead_path_within_a_second() -> None:
    path = Path()
    path.settle()
    path.echoes.check_now(path.now)
    since = path.now
    while path.echoes.healthy:
        path.step(None)
    assert path.now - since <= 1.0


def test_a_lost_path_recovers_after_two_replies() -> None:
    path = Path()
    path.settle()
    path.steps([None] * 20)
    assert not path.echoes.healthy
    path.steps([0.01] * 3)
    path.arrive(path.now + 0.1)
    assert path.echoes.healthy


def test_a_stalled_daemon_does_not_lose_its_paths() -> None:
    path = Path()
    path.settle()
    path.step(None)
    path.step(None)
    path.now += 30
    path.echoes.due_probes(path.now)
    assert path.echoes.healthy
    path.now += 0.01
    path.echoes.answered(path.echoes._sequence, path.now)
    path.steps([None, 0.01, 0.01])
    assert path.echoes.healthy


def test_probes_from_before_the_path_worked_are_ignored() -> None:
    """A daemon that always comes late judges nothing; then all that is open expires at once."""
    path = Path()
    asked = []
    for _ in range(8):
        path.now = path.echoes.next_probe + 0.5
        asked += [sequence for sequence, full in path.echoes.due_probes(path.now) if full]
    for sequence in asked[-2:]:
        path.echoes.answered(sequence, path.now)
    for _ in range(4):
        assert path.echoes.healthy
        path.step()
    assert path.echoes.loss is None


def test_the_round_trip_of_a_stall_is_not_measured() -> None:
    path = Path()
    path.settle()
    before = path.echoes.rtt
    ((sequence, _),) = path.echoes.due_probes(path.echoes.next_probe)
    path.echoes.answered(sequence, path.echoes.next_probe + 20)
    assert path.echoes.rtt == before
    assert path.echoes.replies_late


def test_a_long_path_is_given_time() -> None:
    path = Path()
    path.steps([1.2] * 30)
    assert path.echoes.healthy
    assert path.echoes.rtt == pytest.approx(1.2, abs=0.1)


def test_small_probes_show_that_only_the_size_is_the_obstacle() -> None:
    path = Path()
    path.settle()
    assert not path.echoes.small_passes
    path.steps([None] * 14)
    assert path.echoes.small_passes
    for _ in range(3):
        path.step(None, None)
    assert not path.echoes.small_passes


def test_a_healthy_path_is_probed_once_per_interval() -> None:
    path = Path()
    path.settle()
    assert path.echoes.due_probes(path.now) == []
    assert len(path.echoes.due_probes(path.echoes.next_probe)) == 1


def test_unknown_answers_change_nothing() -> None:
    monitor = EchoMonitor(0)
    for sequence in range(10):
        monitor.answered(sequence, 0.1)
    assert not monitor.healthy


@given(st.lists(st.sampled_from([None, 0.01, 0.4, 0.9]), max_size=60))
def test_the_state_follows_the_last_answers(delays: list[float | None]) -> None:
    path = Path()
    path.steps(delays)
    path.steps([None] * 40)
    assert not path.echoes.healthy
    path.steps([0.01] * 4)
    assert path.echoes.healthy


def test_loss_is_measured_over_recent_probes_of_a_working_path() -> None:
    monitor = EchoMonitor(0.0)
    now = 0.0

    def ask(answer: bool, times: int) -> None:
        nonlocal now
        for _ in range(times):
            now = monitor.next_probe
            for number, full in monitor.due_probes(now):
                if answer and full:
                    monitor.answered(number, now + 0.01)

    ask(True, 15)
    assert monitor.loss is None
    ask(True, 15)
    assert monitor.loss == 0
    ask(False, 2)
    ask(True, 1)
    assert monitor.loss is not None
    assert 0.03 < monitor.loss < 0.12
    ask(True, 100)
    assert monitor.loss < 0.01


def test_an_overloaded_host_loses_a_path_once_and_not_again_and_again() -> None:
    path = Path()
    path.settle()
    path.steps([0.7, *[0.01] * 9])
    for delay in [0.7, *[0.01] * 9] * 20:
        path.step(delay)
        assert path.echoes.healthy
        assert path.echoes.replies_late
    path.steps([0.01] * 200)
    assert not path.echoes.replies_late


def test_an_idle_path_forgets_an_overload_within_minutes() -> None:
    path = Path()
    path.settle()
    usual = path.echoes.timeout()
    path.steps([1.0] * 20)
    assert path.echoes.timeout() > 4 * usual
    path.echoes.set_interval(20, path.now)
    until = path.now + 120
    while path.now < until:
        path.step()
    assert path.echoes.timeout() == usual


def test_an_idle_path_does_not_keep_reporting_an_old_loss() -> None:
    path = Path()
    path.settle()
    path.steps([None, 0.01, 0.01] * 20)
    assert path.echoes.loss > 0.1
    path.echoes.set_interval(20, path.now)
    until = path.now + 45
    while path.now < until:
        path.step()
    assert path.echoes.loss < 0.01


def test_a_late_reply_gives_the_open_probes_more_time() -> None:
    """An upload fills the uplink's buffer: the delay jumps to half a second, and then to a second."""
    monitor, replies = EchoMonitor(0.0), {}
    delays = iter([1] * 5 + [55])
    for step in range(800):
        for sequence in replies.pop(step, ()):
            monitor.answered(sequence, step / 100)
        for sequence, _ in monitor.due_probes(step / 100):
            replies.setdefault(step + next(delays, 100), []).append(sequence)
        assert monitor.healthy or step < 10


def test_an_outage_is_not_loss() -> None:
    path = Path()
    path.steps([0.01] * 30 + [None] * 10)
    assert not path.echoes.healthy
    path.steps([0.01] * 4)
    assert (path.echoes.healthy, path.echoes.loss) == (True, 0)


def test_a_lossy_path_that_often_fails_reports_its_loss() -> None:
    path = Path()
    path.steps(([None, 0.01, 0.01] * 4 + [None] * 12 + [0.01] * 2) * 10)
    assert path.echoes.loss > 0.1
