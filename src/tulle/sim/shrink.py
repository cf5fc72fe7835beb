"""Shrinks a failing schedule: finds its shortest failing prefix, then removes steps while it still fails in
the same way.
"""

import re
from collections.abc import Callable, Sequence

from tulle.sim.plan import Step
from tulle.sim.run import planned, run
from tulle.sim.scenario import Scenario

MAX_RUNS = 300
"""Limit for all attempts; the result is useful even if it is not the shortest schedule."""


def below_limit(runs: int) -> bool:
    return runs < MAX_RUNS


def shorten(
    scenario: Scenario, seed: int, failure: str, go_on: Callable[[int], bool] = below_limit
) -> list[Step]:
    """Find the shortest schedule that fails in the same way.

    ``go_on`` is called with the number of runs, and returns whether to continue.
    """
    kind = kind_of(failure)
    _, steps = planned(scenario, seed)
    runs = 0

    def still_fails(some: Sequence[Step]) -> bool:
        nonlocal runs
        runs += 1
        return kind_of(run(scenario, seed, some).failure) == kind

    return drop_steps(_until_failure(steps, still_fails), still_fails, lambda: go_on(runs))


def drop_steps(
    steps: list[Step], still_fails: Callable[[Sequence[Step]], bool], may_go_on: Callable[[], bool]
) -> list[Step]:
    """Remove ever smaller groups of steps, as long as the rest still fails."""
    portion = len(steps) // 2
    while portion and may_go_on():
        shorter = _drop_portions(steps, portion, still_fails, may_go_on)
        if portion > 1 or len(shorter) == len(steps):  # single steps are tried again while that helps
            portion //= 2
        steps = shorter
    return steps


def kind_of(failure: str) -> str:
    """The failure without hosts, addresses and times, to compare two failures."""
    return re.sub(r"[\d.:/\[\]', ]+", " ", failure.partition(" (")[0])


def _until_failure(steps: list[Step], fails: Callable[[Sequence[Step]], bool]) -> list[Step]:
    """The shortest prefix of the schedule that fails, by binary search."""
    too_short, enough = -1, len(steps)
    while enough - too_short > 1:
        middle = (too_short + enough) // 2
        if fails(steps[:middle]):
            enough = middle
        else:
            too_short = middle
    return steps[:enough]


def _drop_portions(
    steps: list[Step], portion: int, fails: Callable[[Sequence[Step]], bool], may_go_on: Callable[[], bool]
) -> list[Step]:
    """Try to remove each group of ``portion`` steps. Begin with the last, on which the fewest depend.

    Checks are never removed.
    """
    start = len(steps) - portion
    while start > -portion and may_go_on():
        first = max(start, 0)
        dropped = [step for step in steps[first : start + portion] if not step.do.is_check]
        if dropped:
            rest = [step for step in steps if not any(step is dropped_step for dropped_step in dropped)]
            if fails(rest):
                steps = rest
        start -= portion
    return steps
