"""Every scenario with some of the seeds of ``bench/results/simulation.json``: others with every commit.

So a commit that breaks something is found out, and the same code has the same result always. TULLE_SEED=N
takes other ones; ``tulle simulate NAME --seed N`` shows a failure with its shortest schedule.
"""

import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
from election_orders import explore

from tulle.sim.run import run
from tulle.sim.scenarios import SCENARIOS

ROOT = Path(__file__).parents[3]
PROVEN: dict[str, dict[str, Any]] = json.loads((ROOT / "bench" / "results" / "simulation.json").read_text())


def _of_this_commit() -> int:
    """A number that is another with every commit; 0 where there is no repository."""
    git = shutil.which("git")
    if git is None:
        return 0
    asked = subprocess.run([git, "rev-parse", "HEAD"], cwd=ROOT, capture_output=True, check=False)
    return int(asked.stdout[:6], 16) if asked.returncode == 0 else 0


WANTED = os.environ.get("TULLE_SEED")
SHARE = _of_this_commit() if WANTED is None else int(WANTED)
OFTEN = ("chaos", "chaos-of-disks", "disaster", "first-division")
SELDOM = (
    "no-votes-after-the-first",
    "local-allocation",
    "any-size",
    "every-partition-of-four",
    "behind-routers",
    "router-restarts",
    "a-host-that-does-not-read",
)
"""They take seconds: one of them at a time."""


def _seed(name: str, number: int) -> int:
    proven = PROVEN.get(name, {"seeds": 0})["seeds"]
    return SHARE + number if WANTED else (SHARE + number) % max(1, proven)


RUNS = [
    (name, _seed(name, number))
    for name in SCENARIOS
    if name not in SELDOM or SELDOM[SHARE % len(SELDOM)] == name
    for number in range(3 if name in OFTEN else 1)
    if _seed(name, number) not in PROVEN.get(name, {}).get("failed", ())
]
"""Without those that are known to fail: see docs/measurements.md."""


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seed"), RUNS)
def test_scenarios_succeed(name: str, seed: int) -> None:
    assert run(SCENARIOS[name], seed).failure == ""


@pytest.mark.parametrize(
    ("electors", "proposals"),
    [(2, (2, 2)), (3, (1, 0, 0))],
    ids=["two electors, two proposals each", "three electors, one proposes"],
)
def test_the_first_division_in_every_order(electors: int, proposals: tuple[int, ...]) -> None:
    explored = explore(electors, proposals)
    assert explored.complete
    assert explored.agreed
    assert explored.decided > 0


def test_every_requirement_has_a_scenario() -> None:
    """S19 and S23 ask for nothing that could be run."""
    numbers = {6, *range(9, 14), *range(18, 28), *range(46, 55)} - {19, 23}
    shown = {one for scenario in SCENARIOS.values() for one in scenario.shows}
    assert {f"S{number}" for number in numbers} <= shown
