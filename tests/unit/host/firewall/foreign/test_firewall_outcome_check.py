"""When a loss begins and ends, and when the counting pauses."""

import pytest

from tulle.host.firewall.foreign.checkpoints import EGRESS_ARRIVES as PASSAGE
from tulle.host.firewall.foreign.outcome import (
    BUSY_RATE,
    LOSS_LIFETIME,
    MIN_COUNTING,
    PROOF_LIFETIME,
    Outcome,
)


@pytest.mark.parametrize(
    ("samples", "is_lost"),
    [
        pytest.param([(2, 0, "a", 1)], False, id="too few"),
        pytest.param([(2, 0, "a", 1), (3, 0, "a", 2)], True, id="all lost"),
        pytest.param([(9, 0, "a", 1), (10, 1, "a", 2)], False, id="one passes"),
        pytest.param([(1, 1, "a", 1), (99, 1, "a", 2)], False, id="one has passed"),
        pytest.param([(1, 1, "a", 1), (99, 1, "a", 2 + PROOF_LIFETIME)], True, id="long ago"),
        pytest.param([(1, 1, "a", 1), (1, 1, "b", 2), (9, 1, "b", 3)], True, id="a new rule drops"),
        pytest.param([(9, 0, "a", 1), (19, 0, "b", 2)], False, id="the rules are corrected"),
        pytest.param([(9, 0, "a", 1), (9, 0, "a", 2 + LOSS_LIFETIME)], False, id="no further attempts"),
    ],
)
def test_losses_begin_and_end_with_the_counters(
    samples: list[tuple[int, int, str, float]], is_lost: bool
) -> None:
    outcome = Outcome()
    for entered, left, rules, now in [(0, 0, "a", 0.0), *samples]:
        outcome.record({PASSAGE.entered: entered, PASSAGE.left: left}, rules, now)
    assert bool(outcome.losses()) == is_lost


@pytest.mark.parametrize(
    ("rate", "left", "seconds", "rules", "is_counting"),
    [
        pytest.param(BUSY_RATE, 1, MIN_COUNTING, "a", False, id="busy and working"),
        pytest.param(BUSY_RATE - 1, 1, MIN_COUNTING, "a", True, id="quiet"),
        pytest.param(BUSY_RATE, 0, MIN_COUNTING, "a", True, id="a first packet is lost"),
        pytest.param(BUSY_RATE, 1, MIN_COUNTING - 1, "a", True, id="just begun"),
        pytest.param(BUSY_RATE, 1, MIN_COUNTING, "b", True, id="other rules"),
    ],
)
def test_only_a_busy_host_whose_traffic_passes_pauses(
    rate: int, left: int, seconds: float, rules: str, is_counting: bool
) -> None:
    outcome = Outcome()
    outcome.record({}, "a", 0.0)
    outcome.record({PASSAGE.entered: 1, PASSAGE.left: left}, rules, seconds, int(rate * seconds))
    assert outcome.is_counting == is_counting
