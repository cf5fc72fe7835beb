"""From counts to the share that is lost, and to the size of groups."""

from itertools import pairwise
from random import Random

import pytest

from tulle.datapath.sleeve.loss_meter import LossMeter


class Path:
    """A path that loses a share of what is sent, reported twice a second."""

    def __init__(self) -> None:
        self.meter = LossMeter(0.0)
        self.rng = Random(3)
        self.now, self.received, self.expected, self.oversized = 0.0, 0, 0, 0

    def send(self, loss: float, seconds: float, each: int = 1000) -> list[int]:
        groups = []
        for _ in range(int(seconds * 2)):
            self.now += 0.5
            self.expected += each
            self.received += sum(self.rng.random() >= loss for _ in range(each))
            self.meter.report(self.received, self.expected, self.oversized, self.now)
            groups.append(self.meter.group)
        return groups


@pytest.mark.parametrize(("loss", "group"), [(0.0, 0), (0.003, 16), (0.01, 8), (0.05, 4)])
def test_higher_loss_gives_smaller_groups(loss: float, group: int) -> None:
    path = Path()
    assert path.send(loss, 5, each=10_000)[-1] == group
    assert path.meter.loss == pytest.approx(loss, rel=0.3)


@pytest.mark.parametrize("loss", [0.001, 0.01, 0.05])
@pytest.mark.parametrize("each", [500, 4300], ids=["12 Mbit/s", "100 Mbit/s"])
def test_a_slow_path_with_any_loss_has_no_groups(loss: float, each: int) -> None:
    assert set(Path().send(loss, 30, each)[20:]) == {1}


def test_loss_applies_immediately_and_decays_later() -> None:
    path = Path()
    path.send(0.0, 2)
    assert path.send(0.05, 0.5) == [1]
    forgiven = path.send(0.0, 10)
    assert forgiven[0] == 1
    assert forgiven[-1] == 0
    assert path.send(0.0, 5) == [0] * 10


def test_the_group_size_does_not_flap_near_a_threshold() -> None:
    groups = Path().send(0.007, 60, each=10_000)
    changes = sum(1 for before, after in pairwise(groups) if before != after)
    assert changes <= 2


def test_a_few_lost_datagrams_mean_nothing() -> None:
    path = Path()
    path.send(0.0, 1)
    path.expected += 402
    path.received += 400
    path.meter.report(path.received, path.expected, 0, path.now + 0.5)
    assert path.meter.group == 0


def test_little_traffic_is_judged_slowly() -> None:
    path = Path()
    path.send(0.5, 5, each=2)
    assert path.meter.loss is None
    path.send(0.5, 20, each=2)
    assert path.meter.loss is not None
    assert path.meter.group == 1


def test_oversized_probes_are_no_loss() -> None:
    path = Path()
    path.oversized = 10
    path.expected = 10
    path.send(0.0, 5, each=100)
    assert path.meter.loss == 0


def test_oversized_probes_are_no_loss_if_the_peer_counts_them_later() -> None:
    meter = LossMeter(0)
    meter.report(received=30, expected=30, excused=7, now=10)
    meter.report(received=60, expected=67, excused=7, now=20)
    assert meter.loss == 0


@pytest.mark.parametrize("oversized", [0, 1])
def test_the_mtu_search_of_a_new_path_is_no_loss(oversized: int) -> None:
    """Its last probe leaves after the peer has read its counters, and is then answered or too large."""
    meter = LossMeter(0)
    meter.skip_outage()
    meter.report(received=2, expected=2, excused=0, now=0.1)
    meter.report(received=4, expected=4, excused=1, now=0.2)
    losses = set()
    for second in range(1, 30):
        meter.report(
            received=4 + 3 * second, expected=4 + 3 * second + oversized, excused=oversized, now=second
        )
        losses.add(meter.loss)
    assert losses == {None, 0}


def test_counters_that_go_back_restart_the_measurement() -> None:
    path = Path()
    path.send(0.0, 2)
    assert not path.meter.report(0, 0, 0, path.now)
    assert not path.meter.report(1 << 63, 5, 0, path.now)
    assert path.meter.loss == 0


def test_reordered_datagrams_are_no_loss() -> None:
    path = Path()
    path.send(0.0, 2)
    for late in (1, 0) * 10:
        path.expected += 600
        path.received = path.expected - late
        path.now += 0.25
        path.meter.report(path.received, path.expected, 0, path.now)
    assert path.meter.loss == pytest.approx(0, abs=1e-4)
