"""The scenarios with fixed seeds, so that the result changes only when the code does.

TULLE_SEED=N selects other seeds. ``tulle simulate NAME --seed N`` shows a failure with its shortest schedule.
"""

import os
from dataclasses import replace

import pytest
from election_orders import explore

from tulle.sim.plan import Plan
from tulle.sim.run import run
from tulle.sim.scenarios import SCENARIOS

CHOSEN_SEED = os.environ.get("TULLE_SEED")
WITH_THREE_SEEDS = ("chaos-of-disks", "disaster", "first-division")
IN_HISTORIES = (
    "behind-routers",
    "chaos",
    "chaos-behind-routers",
    "daemon-killed",
    "every-partition-of-four",
    "flapping-partition",
    "partly-connected",
    "router-restarts",
    "tunnels-blocked",
    "way-over-another",
)
"""The random histories have their faults in both kinds of mesh. One run shows that the scenario works."""
ON_REQUEST = ("local-allocation",)
"""Its 10,000 allocations take minutes, so it runs only with TULLE_SEED."""
RUNS = [
    (name, int(CHOSEN_SEED or 0) + number)
    for name in SCENARIOS
    if CHOSEN_SEED or name not in ON_REQUEST
    for number in range(3 if name in WITH_THREE_SEEDS else 1)
]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), RUNS)
def test_scenarios_succeed(name: str, seed: int) -> None:
    assert run(SCENARIOS[name], seed).failure == ""


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in SCENARIOS if name not in ON_REQUEST + IN_HISTORIES])
def test_scenarios_succeed_in_a_partial_mesh(name: str) -> None:
    def write(plan: Plan) -> None:
        SCENARIOS[name].write(plan)
        plan.settings = replace(plan.settings, full_mesh_limit=1)

    assert run(replace(SCENARIOS[name], write=write), int(CHOSEN_SEED or 0)).failure == ""


@pytest.mark.parametrize(
    ("electors", "proposals"),
    [(2, (2, 2)), (3, (1, 0, 0))],
    ids=["two electors, two proposals each", "three electors, one proposes"],
)
def test_the_ipam_bootstrap_succeeds_in_every_order(electors: int, proposals: tuple[int, ...]) -> None:
    explored = explore(electors, proposals)
    assert explored.complete
    assert explored.agreed
    assert explored.decided > 0
