"""The simulator itself: runs are deterministic, and violations are reported."""

import os
import subprocess
import sys

import pytest

from tulle.sim.promises import Violation
from tulle.sim.run import run
from tulle.sim.scenarios import SCENARIOS
from tulle.sim.settings import Settings
from tulle.sim.world import World

TRACE = (
    "from tulle.sim.run import run; from tulle.sim.scenarios import SCENARIOS;"
    "print(run(SCENARIOS['chaos'], 7).trace)"
)


def test_a_forced_command_excuses_only_the_addresses_of_its_host() -> None:
    world = World(Settings(hosts=2, quorum_of=2), 0)
    first, second = world.machines.values()
    for number in world.machines:
        world.start(number)
    first.launch("web", "")
    world.clock.run_until(world.clock.mono + 30)
    (address,) = first.containers["web"].addresses
    world.reset(second.number, force=True)
    with pytest.raises(Violation, match="two containers have one address"):
        world.invariants.assigned(second, "db", address)


@pytest.mark.slow
def test_a_run_is_the_same_every_time() -> None:
    first, second = run(SCENARIOS["chaos"], 7), run(SCENARIOS["chaos"], 7, logged=True)
    assert first.trace == second.trace
    assert (first.events, first.seconds) == (second.events, second.seconds)
    assert run(SCENARIOS["chaos"], 8).trace != first.trace


@pytest.mark.slow
def test_a_run_is_the_same_in_every_process() -> None:
    traces = {
        subprocess.run(
            [sys.executable, "-c", TRACE],
            env={**os.environ, "PYTHONHASHSEED": seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in ("1", "2", "3")
    }
    assert traces == {run(SCENARIOS["chaos"], 7).trace + "\n"}
