"""``make test-mutants``: plants one bug at a time in a copy of the source, and plays CI's histories with it.

It fails if a bug does not break its own promise. Arguments select bugs by name.
"""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import ci_histories
from planted_bugs import BUGS, Bug
from tulle.sim.histories import random_history

TESTS = Path(__file__).parent
SOURCE = TESTS.parent / "src" / "tulle"


def main() -> int:
    names = sys.argv[1:] or list(BUGS)
    if unknown := [name for name in names if name not in BUGS]:
        sys.exit(f"there is no bug {unknown[0]}; tests/planted_bugs.py lists them")
    survivors = []
    with tempfile.TemporaryDirectory() as directory:
        copy = shutil.copytree(SOURCE, Path(directory) / "tulle")
        for name in names:
            bug = BUGS[name]
            original = (copy / bug.file).read_text()
            if original.count(bug.old) != 1:
                sys.exit(f"{name} no longer fits {bug.file}; update tests/planted_bugs.py")
            (copy / bug.file).write_text(original.replace(bug.old, bug.new))
            violation = first_violation(bug, directory)
            (copy / bug.file).write_text(original)
            print(f"{name}: {violation or 'SURVIVED'}", flush=True)
            survivors += [] if violation else [name]
    print(f"mutants: {len(names) - len(survivors)} of {len(names)} caught")
    return int(bool(survivors))


def first_violation(bug: Bug, python_path: str) -> str:
    """The runner's line about the first history that breaks one of the bug's promises; empty if none does."""

    def turn(seed: int) -> tuple[bool, float]:
        history = random_history(seed)
        has_fault = any(case.startswith(f"{bug.fault},") for case in ci_histories.coverage(history))
        return not has_fault, ci_histories.cpu_time(history)

    seeds = map(str, sorted(ci_histories.SEEDS, key=turn))
    command = [sys.executable, "-B", TESTS / "histories.py", "--shrink", "0", "--seed", *seeds]
    command += ["--jobs", os.environ["JOBS"]] if os.environ.get("JOBS") else []
    environment = os.environ | {"PYTHONHASHSEED": "0", "PYTHONPATH": python_path}
    labels = [f" s: {promise.label}: " for promise in bug.promises]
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
