"""Runs simulations for ``tulle simulate``, with a progress bar, and prints their results.

``run_scenarios`` runs named scenarios, and ``run_cluster`` one cluster with the user's settings. After a
failure, both search for the shortest *schedule* (sequence of events) that still fails, and print it.
``report`` is the path of an optional HTML report.
"""

import os
import runpy
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import product
from pathlib import Path

from rich.console import Console
from rich.progress import BarColumn, Progress, TaskID, TextColumn, TimeElapsedColumn
from rich.table import Table

from tulle.errors import UserError
from tulle.sim.custom_cluster import CustomCluster
from tulle.sim.failure_report import explain
from tulle.sim.html_report import page
from tulle.sim.metrics import TITLES, Figures, Observer
from tulle.sim.plots import blocks, number
from tulle.sim.run import Outcome, planned, run
from tulle.sim.scenario import Scenario
from tulle.sim.scenarios import SCENARIOS
from tulle.sim.shrink import MAX_RUNS, below_limit

PLOT_WIDTH = 48
SEARCH_SECONDS = 120.0
"""The time limit for the search for a failure's shortest schedule."""

Rows = list[tuple[str, str]]
"""Facts for the summary, each with its title and its value."""


@dataclass(slots=True)
class Tally:
    """The results of all runs of a scenario."""

    runs: int = 0
    failed: int = 0
    events: int = 0
    seconds: float = 0.0  # of virtual time

    def add(self, outcome: Outcome) -> None:
        """Add the result of a run."""
        self.runs += 1
        self.failed += bool(outcome.failure)
        self.events += outcome.events
        self.seconds += outcome.seconds


def list_scenarios() -> None:
    """Print all scenarios."""
    table = Table(box=None, padding=(0, 2, 0, 0), show_header=False)
    for scenario in SCENARIOS.values():
        table.add_row(scenario.name, scenario.claim)  # the first paragraph of its docstring
    Console().print(table)


def run_scenarios(names: Sequence[str], seeds: range, report: Path | None) -> bool:
    """Run scenarios with each seed. Returns whether none failed. Raises UserError for unknown names."""
    chosen = _chosen(names)
    console = Console()
    tallies = {scenario.name: Tally() for scenario in chosen}
    failures: list[tuple[Scenario, Outcome]] = []
    try:
        with _progress() as progress:
            task = progress.add_task("", total=len(chosen) * len(seeds))
            for scenario, seed in product(chosen, seeds):
                progress.update(task, description=f"{scenario.name}, seed {seed}")
                source_file = scenario.write.__code__.co_filename  # ``write`` is its @scenario function
                with _mistakes_of_user(source_file):
                    outcome = run(scenario, seed)
                tallies[scenario.name].add(outcome)
                if outcome.failure:
                    failures.append((scenario, outcome))
                    console.print(_headline(outcome), markup=False, highlight=False)
                progress.advance(task)
    finally:
        console.print(_table(tallies))
    explanations = _explain(console, failures)
    facts = [(name, _verdict(tally)) for name, tally in tallies.items()]
    _write(report, "tulle simulate", facts, None, explanations)
    return not failures


def run_cluster(cluster: CustomCluster, seed: int, report: Path | None) -> bool:
    """Simulate a cluster with the user's settings. Returns whether nothing failed."""
    console = Console()
    scenario = cluster.scenario()
    settings, steps = planned(scenario, seed)
    if cluster.degree:  # the number of hosts to which each host connects; 0 means all
        console.print(
            f"Each of the {settings.hosts} hosts connects to {cluster.degree} others; --links 0 connects all"
            " to all."
        )
    began = time.monotonic()
    with _progress() as progress:
        task = progress.add_task("", total=max((step.at for step in steps), default=1.0))
        observer = Observer(lambda mono: _show_time(progress, task, mono))
        outcome = run(scenario, seed, observe=observer.watch)
    facts = _facts(cluster, outcome, time.monotonic() - began)
    table = Table(box=None, padding=(0, 2, 0, 0), show_header=False)
    for name, value in facts:
        table.add_row(name, value)
    console.print(table)
    for name, text in TITLES.items():
        values = getattr(observer.figures, name)
        top = number(max(values, default=0.0))
        console.print(f"\n{text} (at most {top})\n{blocks(values, PLOT_WIDTH)}")
    explanations = _explain(console, [(scenario, outcome)] if outcome.failure else [])
    _write(report, f"{cluster.peers} hosts, simulated", facts, observer.figures, explanations)
    return not outcome.failure


def _chosen(names: Sequence[str]) -> list[Scenario]:
    return [scenario for name in names or list(SCENARIOS) for scenario in _named(name)]


def _named(name: str) -> list[Scenario]:
    """The scenario with this name, or the scenarios in this Python file."""
    if name in SCENARIOS:
        return [SCENARIOS[name]]
    if not name.endswith(".py"):
        raise UserError(f"there is no scenario {name}; `tulle simulate --list` shows what there is")
    before = set(SCENARIOS)
    with _mistakes_of_user(name):
        runpy.run_path(name)  # each @scenario in the file adds itself to ``SCENARIOS``
    added = [scenario for known, scenario in SCENARIOS.items() if known not in before]
    if not added:
        raise UserError(f"{name} has no @scenario(NAME) of its own; NAME must not be one of --list")
    return added


@contextmanager
def _mistakes_of_user(file: str) -> Iterator[None]:
    """Convert any exception to a UserError, with the line in ``file`` from which it arose, if any."""
    try:
        yield
    except (Exception, SystemExit) as error:
        if isinstance(error, SyntaxError) and error.filename is not None:
            lines = [error.lineno] if os.path.basename(error.filename) == os.path.basename(file) else []
            text = error.msg
        else:
            frames = traceback.walk_tb(error.__traceback__)
            lines = [line for frame, line in frames if frame.f_code.co_filename == file]
            text = f"{type(error).__name__}: {error}"
        raise UserError(f"cannot run {file}{f', line {lines[-1]}' if lines else ''}: {text}") from None


def _progress() -> Progress:
    console = Console(stderr=True)
    return Progress(
        BarColumn(),
        TextColumn("{task.percentage:3.0f}%"),
        TimeElapsedColumn(),
        TextColumn("{task.description}"),
        console=console,
        transient=True,
        disable=not console.is_terminal,
    )


def _show_time(progress: Progress, task: TaskID, mono: float) -> None:
    progress.update(task, completed=mono, description=f"{mono:.0f} s of virtual time")


def _explain(console: Console, failures: Sequence[tuple[Scenario, Outcome]]) -> list[list[str]]:
    """Print the failures, and return the lines of each.

    Only the first failure of each scenario gets the search for the shortest schedule.
    """
    explanations: list[list[str]] = []
    shown: set[str] = set()
    for scenario, outcome in failures:
        lines = [_headline(outcome)]
        if scenario.name not in shown:
            shown.add(scenario.name)
            lines = _shortest(scenario, outcome)
        explanations.append(lines)
        console.print("", *lines, sep="\n", markup=False, highlight=False)
    return explanations


def _headline(outcome: Outcome) -> str:
    return f"{outcome.scenario}, seed {outcome.seed}: {outcome.failure}"


def _shortest(scenario: Scenario, outcome: Outcome) -> list[str]:
    until = time.monotonic() + SEARCH_SECONDS
    with _progress() as progress:
        task = progress.add_task("looking for the shortest schedule", total=MAX_RUNS)

        def go_on(runs: int) -> bool:
            progress.update(task, completed=runs)
            return below_limit(runs) and time.monotonic() < until

        return explain(scenario, outcome, go_on).lines()


def _table(tallies: dict[str, Tally]) -> Table:
    table = Table("Scenario", "Runs", "Failed", "Events", "Virtual time", box=None, padding=(0, 2, 0, 0))
    for name, tally in tallies.items():
        table.add_row(
            name, str(tally.runs), str(tally.failed), f"{tally.events:,}", f"{tally.seconds / 60:.0f} min"
        )
    return table


def _verdict(tally: Tally) -> str:
    return f"{tally.runs} runs, {tally.failed} failed, {tally.events:,} events"


def _facts(cluster: CustomCluster, outcome: Outcome, took: float) -> Rows:
    # ``granted`` counts the successful address requests, ``local`` those that needed no message, and
    # ``delays`` has the seconds that each took.
    delays = sorted(outcome.delays)
    local = f"{100 * outcome.local / outcome.granted:.1f} %" if outcome.granted else "none were asked for"
    percentile_99 = f"{delays[len(delays) * 99 // 100]:.3g} s" if delays else "-"
    durations = ", ".join(f"{seconds:.2g} s" for seconds in outcome.convergence_times)
    per_host = outcome.bytes_sent / cluster.peers / outcome.seconds
    return [
        ("Hosts", str(cluster.peers)),
        ("Virtual time", f"{outcome.seconds:.0f} s, computed in {took:.0f} s ({outcome.events:,} events)"),
        ("Time to converge: after the start, and after the last failure", durations or "-"),
        (
            "Containers started",
            f"{outcome.granted}, {local} of them without a message, 99 % within {percentile_99}",
        ),
        ("Refused", "; ".join(outcome.refusals) or "none"),
        ("Sent by each host", f"{number(per_host)} bytes per second on average"),
        ("Result", outcome.failure or "no failure"),
    ]


def _write(
    report: Path | None, title: str, facts: Rows, figures: Figures | None, explanations: list[list[str]]
) -> None:
    if report is not None:
        report.write_text(page(title, facts, figures, explanations))
