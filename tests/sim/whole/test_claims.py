"""The promises about data hold in random histories of commands and faults."""

import pytest

from tulle.sim.claim_history import ClaimHistory

STEPS = 40


def test_a_few_histories() -> None:
    for seed in range(5):
        ClaimHistory(seed).play(STEPS)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(5, 305, 100))
def test_many_histories(first: int) -> None:
    for seed in range(first, first + 100):
        ClaimHistory(seed).play(STEPS)
