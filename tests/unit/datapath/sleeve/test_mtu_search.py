"""The search for the largest datagram that passes."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tulle.datapath.sleeve.mtu_search import MAX_SIZE, SAFE, PathSizeSearch

RTT = 0.02


class Path:
    """A path that takes datagrams up to ``most``, and small questions always."""

    def __init__(self, most: int) -> None:
        self.most = most
        self.now = 100.0
        self.size = PathSizeSearch(self.now)
        self.size.busy(True, self.now)
        self.asked = 0
        self._answers: list[tuple[float, int]] = []

    def run(self, seconds: float) -> None:
        until = self.now + seconds
        while self.now < until:
            due = min([self.size.next_probe, until, *(at for at, _ in self._answers)])
            self.now = max(due, self.now + 0.001)
            for at, number in [answer for answer in self._answers if answer[0] <= self.now]:
                self._answers.remove((at, number))
                self.size.answered(number, self.now)
            for number, size in self.size.due_probes(RTT, True, self.now):
                self.asked += 1
                if size <= self.most:
                    self._answers.append((self.now + RTT, number))


@given(st.integers(SAFE, MAX_SIZE))
@settings(max_examples=60, deadline=None)
def test_any_size_is_found_exactly(most: int) -> None:
    path = Path(most)
    path.run(12)
    assert path.size.size == most


@pytest.mark.parametrize(
    ("most", "seconds"), [(672, 0.4), (1252, 0.4), (1372, 0.4), (1472, 2 * RTT), (MAX_SIZE, 3 * RTT)]
)
def test_common_sizes_are_found_quickly(most: int, seconds: float) -> None:
    path = Path(most)
    path.run(seconds)
    assert 0.9 * most <= path.size.size <= most


@pytest.mark.parametrize("most", [1000, 1372, MAX_SIZE])
def test_an_unchanged_path_is_measured_again_in_a_round_trip_with_few_probes(most: int) -> None:
    path = Path(most)
    path.size.busy(False, path.now)
    path.run(12)
    path.size.restart(path.now)
    path.asked = 0
    path.run(2 * RTT)
    assert path.size.size == most
    path.run(12)
    assert path.asked <= 4


@given(st.integers(SAFE, MAX_SIZE), st.integers(SAFE, MAX_SIZE))
@settings(max_examples=40, deadline=None)
def test_an_mtu_change_is_noticed(before: int, after: int) -> None:
    path = Path(before)
    path.run(12)
    path.most = after
    path.run(3)
    assert path.size.size <= after
    path.run(120)
    assert after * 0.8 <= path.size.size <= after


def test_ethernet_needs_few_probes() -> None:
    path = Path(1472)
    path.size.busy(False, path.now)
    path.run(12)
    assert path.size.size == 1472
    assert path.asked <= 4


def test_a_stable_path_gets_few_probes() -> None:
    path = Path(1472)
    path.run(12)
    path.asked = 0
    path.run(60)
    assert path.asked <= 60 * 2 + 6 * 20
    path.size.busy(False, path.now)
    path.run(10)
    path.asked = 0
    path.run(60)
    assert path.asked <= 30


def test_silence_is_not_blamed_on_the_size_while_nothing_is_answered() -> None:
    size = PathSizeSearch(0.0)
    ((number, _), *_) = [one for one in size.due_probes(RTT, True, 0.0) if one[1] == 1472]
    size.answered(number, RTT)
    for turn in range(20):
        size.due_probes(RTT, False, 1.0 + turn * 0.5)
    assert size.size == 1472


def test_a_late_reply_is_accepted() -> None:
    size = PathSizeSearch(0.0)
    asked = dict(size.due_probes(RTT, True, 0.0))
    size.due_probes(RTT, True, 1.0)
    (number,) = (number for number, asked_size in asked.items() if asked_size == 1472)
    assert size.answered(number, 1.5)
    assert not size.answered(number, 1.6)
    assert size.size == 1472
