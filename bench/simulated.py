"""Runs the simulator's scenarios with new seeds, and keeps the results in bench/results/simulation.json.

    python -m bench.simulated --seeds 20      run 20 more seeds of every scenario
    python -m bench.simulated NAME... ...     only of these
    python -m bench.simulated --jobs 2 ...    so many at a time
    python -m bench.simulated --again         run the seeds that have failed once more; drop those that pass

Each run writes the pages anew.
"""

import argparse
import json
import sys
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass, field
from pathlib import Path

from bench.page import RESULTS, write_pages
from tulle import __version__
from tulle.sim.run import run
from tulle.sim.scenarios import SCENARIOS

COSTLY = {
    "local-allocation": 20,
    "no-votes-after-the-first": 20,
    "every-partition-of-four": 5,
    "any-size": 20,
    "behind-routers": 20,
    "router-restarts": 20,
    "a-host-that-does-not-read": 5,
}
"""Scenarios that take long, and how many seeds of the others are run for one of theirs."""


@dataclass
class Row:
    """What was run of one scenario: seeds 0 to ``seeds`` - 1; those in ``failed`` did not pass.

    ``versions``: how many of them ran with each version of tulle.
    """

    seeds: int = 0
    failed: list[int] = field(default_factory=list)
    seconds: float = 0.0
    events: int = 0
    versions: dict[str, int] = field(default_factory=dict)


Results = dict[str, Row]


def load(path: Path) -> Results:
    """The results by scenario."""
    return {name: Row(**row) for name, row in json.loads(path.read_text()).items()}


def _one_run(name: str, seed: int) -> tuple[str, int, str, float, int]:
    outcome = run(SCENARIOS[name], seed)
    return name, seed, outcome.failure, outcome.seconds, outcome.events


def _run_seeds(results: Results, chosen: list[str], seeds: int, jobs: int, path: Path) -> None:
    """Run so many new seeds of each of these scenarios. Results are kept after each round."""
    with ProcessPoolExecutor(jobs) as pool:
        for number in range(seeds):
            names = [name for name in chosen if number % COSTLY.get(name, 1) == 0]
            firsts = [results.setdefault(name, Row()).seeds for name in names]
            for name, seed, failure, seconds, events in pool.map(_one_run, names, firsts):
                row = results[name]
                row.seeds += 1
                row.seconds += seconds
                row.events += events
                row.versions[__version__] = row.versions.get(__version__, 0) + 1
                if failure:
                    row.failed.append(seed)
                    print(f"{name}, seed {seed}: {failure}", flush=True)
            _save(results, path)


def _save(results: Results, path: Path) -> None:
    path.write_text(json.dumps({name: asdict(row) for name, row in results.items()}, indent=1) + "\n")


def main() -> int:
    """Run, save, and write the page."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", choices=[[], *SCENARIOS], default=[], metavar="NAME")
    parser.add_argument("--seeds", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--again", action="store_true")
    options = parser.parse_args()
    path = RESULTS / "simulation.json"
    results = load(path)
    _run_seeds(results, options.names or list(SCENARIOS), options.seeds, options.jobs, path)
    if options.again:
        for name, row in results.items():
            row.failed = [seed for seed in row.failed if run(SCENARIOS[name], seed).failure]
        _save(results, path)
    write_pages()
    return 1 if any(row.failed for row in results.values()) else 0


if __name__ == "__main__":
    sys.exit(main())
