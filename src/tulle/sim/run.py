"""Runs a scenario with one seed. The same seed always gives the same result.

A run plays the scenario's schedule, then ends all faults, and checks that the cluster recovers.
"""

import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random

from tulle.sim.checks import Converge, await_one_state
from tulle.sim.invariants import Violation
from tulle.sim.operations import DiskFull, Heal, Start
from tulle.sim.plan import Plan, Step
from tulle.sim.scenario import Scenario
from tulle.sim.settings import Settings
from tulle.sim.trace import Line
from tulle.sim.world import World


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run. ``failure`` is empty on success; ``trace`` is a hash of all arrivals.

    ``granted``: how many address requests succeeded; ``local``: how many of them immediately, without a
    message; ``delays``: the seconds that each took. ``refusals``: the distinct errors of failed requests.
    """

    scenario: str
    seed: int
    failure: str
    trace: str
    seconds: float
    events: int
    bytes_sent: int
    granted: int
    local: int
    delays: tuple[float, ...]
    refusals: tuple[str, ...]
    convergence_times: tuple[float, ...]
    log: tuple[Line, ...]


RECONNECT_TIME = 20.0
"""Seconds from the end of all faults until all hosts have connected again. Only then is it clear which hosts
have bootstrapped IPAM separately.
"""


def planned(scenario: Scenario, seed: int) -> tuple[Settings, list[Step]]:
    """The cluster and the schedule of a run."""
    plan = Plan(Random(f"{scenario.name}/{seed}/plan"))
    scenario.write(plan)
    return plan.settings, plan.steps


def run(
    scenario: Scenario,
    seed: int,
    steps: Sequence[Step] | None = None,
    logged: bool = False,
    observe: Callable[[World], None] = lambda world: None,
) -> Outcome:
    """Run a scenario. ``steps`` replace its schedule, and ``logged`` keeps a log.

    ``observe`` is called with the world before the first step.
    """
    settings, planned_steps = planned(scenario, seed)
    world = World(settings, f"{scenario.name}/{seed}", logged)
    observe(world)
    failure = ""
    try:
        play(world, planned_steps if steps is None else steps)
        if scenario.recovers:  # seconds; 0 skips the recovery
            recover(world, within=scenario.recovers)
    except Violation as violation:
        failure = str(violation)
    except Exception as error:
        place = traceback.extract_tb(error.__traceback__)[-1]
        failure = f"{type(error).__name__} in {place.name}, line {place.lineno} of {place.filename}: {error}"
    if failure:
        world.log.add(None, f"VIOLATION: {failure}")
    invariants = world.invariants
    granted, local = invariants.totals()
    return Outcome(
        scenario=scenario.name,
        seed=seed,
        failure=failure,
        trace=world.network.trace.hexdigest(),
        seconds=world.clock.mono,
        events=world.clock.events,
        bytes_sent=world.network.total_bytes,
        granted=granted,
        local=local,
        delays=tuple(invariants.delays),
        refusals=tuple(invariants.refusals),
        convergence_times=tuple(world.convergence_times),
        log=(*world.log.lines, *(world.states() if failure else [])),
    )


def play(world: World, steps: Sequence[Step]) -> None:
    """Execute all steps. Raises Violation."""
    shift = 0.0
    for step in steps:
        world.clock.run_until(step.at + shift)
        world.log.add(None, str(step.do))
        step.do.apply(world)
        shift = max(shift, world.clock.mono - step.at)  # a check that waits delays all later steps


def recover(world: World, within: float) -> None:
    """End all faults, and check that all hosts agree. Raises Violation.

    Then take over the ranges of lost hosts, as an operator would, and check that all requests complete.
    """
    _end_faults(world)
    _reunite(world, within)
    operator = min(world.machines.keys() - world.revoked)
    for name in world.lost_owners():
        world.machines[operator].rmpeer(name, force=True)
    if difference := await_one_state(world, within, answered=True):
        raise Violation(f"no one state after {within:g} s: {difference}")


def _end_faults(world: World) -> None:
    world.network.paths.set_quality(world.settings.quality)
    for machine in world.machines.values():
        DiskFull(machine.number, full=False).apply(world)
        Start(machine.number).apply(world)
        missing = [target for target in world.first_targets[machine.number] if target not in machine.targets]
        machine.connect(missing, replace=False)
    Heal().apply(world)


def _reunite(world: World, within: float) -> None:
    """Wait until all hosts agree. Requests may still wait for the addresses of lost hosts."""
    healed_at = world.clock.mono
    difference = await_one_state(world, RECONNECT_TIME, answered=False)
    time_to_agree = world.clock.mono - healed_at
    world.clock.run_until(healed_at + RECONNECT_TIME)
    world.reset_divided()  # reset the hosts that have bootstrapped IPAM separately, as an operator would
    Converge(within, answered=False).apply(world)
    if not difference:  # the hosts had agreed before ``Converge`` began, so it has measured too little
        world.convergence_times[-1] = time_to_agree
