"""The promises about data and published ports hold in random histories of commands and faults."""

import pytest

from tulle.sim.claim_history import ClaimHistory
from tulle.sim.port_history import PortHistory

STEPS = 40


@pytest.mark.parametrize("history", [ClaimHistory, PortHistory])
def test_a_few_histories(history: type[ClaimHistory | PortHistory]) -> None:
    for seed in range(5):
        history(seed).play(STEPS)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(5, 305, 100))
@pytest.mark.parametrize("history", [ClaimHistory, PortHistory])
def test_many_histories(history: type[ClaimHistory | PortHistory], first: int) -> None:
    for seed in range(first, first + 100):
        history(seed).play(STEPS)
