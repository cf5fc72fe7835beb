"""Describes a failed run: seed, shortest schedule and the state of all hosts."""

from collections.abc import Callable
from dataclasses import dataclass

from tulle.sim.plan import Step
from tulle.sim.run import Outcome, run
from tulle.sim.scenario import Scenario
from tulle.sim.shrink import below_limit, shorten
from tulle.sim.trace import Line


@dataclass(frozen=True, slots=True)
class FailureReport:
    """``log`` is the log of the shortest schedule, with the state of every daemon at its end."""

    scenario: str
    seed: int
    failure: str
    steps: tuple[Step, ...]
    log: tuple[Line, ...]

    def lines(self) -> list[str]:
        return [
            f"{self.scenario}, seed {self.seed}: {self.failure}",
            "",
            f"The shortest schedule found ({len(self.steps)} steps; at the end all faults are removed):",
            *(f"  {step}" for step in self.steps),
            "",
            "The log, with the state of every daemon at the end:",
            *(f"  {line}" for line in self.log),
        ]


def explain(scenario: Scenario, failed: Outcome, go_on: Callable[[int], bool] = below_limit) -> FailureReport:
    """Find the shortest schedule that still fails, and log its run. ``go_on``: see ``shorten``."""
    steps = shorten(scenario, failed.seed, failed.failure, go_on)
    outcome = run(scenario, failed.seed, steps, logged=True)
    return FailureReport(scenario.name, failed.seed, outcome.failure, tuple(steps), outcome.log)
