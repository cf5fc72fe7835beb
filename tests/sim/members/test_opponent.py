"""Some runs of the opponent; ``many_seeds`` plays more."""

import pytest
from opponent import duel

SEEDS = (1, 2, 3, 45041, 75064, 605045, 1000438)


@pytest.mark.slow
@pytest.mark.parametrize("with_owner_key", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_stolen_host_gains_nothing_after_it_was_revoked(seed: int, with_owner_key: bool) -> None:
    assert duel(seed, with_owner_key) == ""
