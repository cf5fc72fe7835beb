"""``scripts/stress mutants``: plants one bug at a time in a copy of the source, and plays CI's histories.

It fails if a bug does not break its own promise. Arguments select bugs by name. ``caught_by.json`` has the
history that last caught each bug, which is played first, and by CI's gate. The run updates that file.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

from stress.histories import ci_histories
from stress.histories.planted_bugs import BUGS, Bug
from stress.histories.random_histories import random_history

TESTS = Path(__file__).parents[2]
SOURCE = TESTS.parent / "src" / "tulle"
CAUGHT_BY = Path(__file__).with_name("caught_by.json")


def main() -> int:
    names = sys.argv[1:] or list(BUGS)
    if unknown := [name for name in names if name not in BUGS]:
        sys.exit(f"there is no bug {unknown[0]}; tests/stress/histories/planted_bugs.py lists them")
    survivors, caught_by = [], json.loads(CAUGHT_BY.read_text())
    with tempfile.TemporaryDirectory() as directory:
        copy = shutil.copytree(SOURCE, Path(directory) / "tulle")
        for name in names:
            bug = BUGS[name]
            original = (copy / bug.file).read_text()
            if original.count(bug.old) != 1:
                sys.exit(f"{name} no longer fits {bug.file}; update planted_bugs.py")
            (copy / bug.file).write_text(original.replace(bug.old, bug.new))
            violation = first_violation(bug, directory, caught_by.get(name))
            (copy / bug.file).write_text(original)
            print(f"{name}: {violation or 'SURVIVED'}", flush=True)
            survivors += [] if violation else [name]
            if seed := re.match(r"seed (\d+)", violation):
                caught_by[name] = int(seed[1])
                CAUGHT_BY.write_text(json.dumps(caught_by, indent=1, sort_keys=True) + "\n")
    print(f"mutants: {len(names) - len(survivors)} of {len(names)} caught")
    return int(bool(survivors))


def first_violation(bug: Bug, python_path: str, recorded_seed: int | None) -> str:
    """The first line that reports one of the bug's promises as broken; empty if there is none."""
    if bug.test:
        pytest = ["-m", "pytest", "-q", "--tb=line", "-p", "no:cacheprovider", str(TESTS / bug.test)]
        return violation_in(pytest, bug, python_path)

    def turn(seed: int) -> tuple[bool, float]:
        history = random_history(seed)
        has_fault = any(case.startswith(f"{bug.fault},") for case in ci_histories.coverage(history))
        return not has_fault, ci_histories.cpu_time(history)

    def play(seeds: Iterable[int]) -> str:
        jobs = ["--jobs", os.environ["JOBS"]] if os.environ.get("JOBS") else []
        runner = ["-m", "stress.histories", "--shrink", "0", *jobs, "--seed", *map(str, seeds)]
        return violation_in(runner, bug, python_path)

    if recorded_seed in ci_histories.SEEDS and (violation := play([recorded_seed])):
        return violation
    return play(sorted(set(ci_histories.SEEDS) - {recorded_seed, *ci_histories.LONG_SEEDS}, key=turn))


def violation_in(arguments: list[str], bug: Bug, python_path: str) -> str:
    """Run Python until it reports a broken promise of the bug."""
    command = [sys.executable, "-B", *arguments]
    environment = os.environ | {"PYTHONHASHSEED": "0", "PYTHONPATH": f"{python_path}:{TESTS}"}
    labels = [f": {promise.label}: " for promise in bug.promises]
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, text=True, process_group=0
    ) as runner:
        try:
            return next(
                (line.strip() for line in runner.stdout if any(label in line for label in labels)), ""
            )
        finally:
            os.killpg(runner.pid, signal.SIGKILL)


if __name__ == "__main__":
    sys.exit(main())
