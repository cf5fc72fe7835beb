"""When a loss begins and ends."""

import pytest

from tulle.host.firewall.checkpoints import REQUESTS_ARRIVE as PASSAGE
from tulle.host.firewall.outcome import LOSS_LIFETIME, PROOF_LIFETIME, Outcome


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
def test_losses(samples: list[tuple[int, int, str, float]], is_lost: bool) -> None:
    outcome = Outcome()
    for entered, left, rules, now in [(0, 0, "a", 0.0), *samples]:
        outcome.record({PASSAGE.entered: entered, PASSAGE.left: left}, rules, now)
    assert bool(outcome.losses()) == is_lost
