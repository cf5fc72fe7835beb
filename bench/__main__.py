"""Measure, save the results in bench/results, and write the pages. As root, on an idle machine.

``python -m bench PART...`` measures only these parts. A part is a module with ``run()``, which returns its
figures, and optionally ``rivals()``, which returns the versions of the programs that it compares with. Each
part has a process of its own. A part that fails keeps its previous result, and the following ones still run.

The exit status is 2 if a part failed, else 1 if a goal is not met.
"""

import importlib
import multiprocessing
import os
import platform
import subprocess
import sys
import time

from bench.all_results import speed_table
from bench.goals import GOALS
from bench.page import ROOT, load, save, write_pages

ON_REQUEST = {
    "cluster_fastdp",
    "cluster_simulated",
    "cluster_sleeve",
    "cluster_wireguard",
    "encrypted",
    "failover",
    "install",
    "join_cost",
    "kubernetes",
    "plugins",
    "quorum",
    "quorum_rate",
    "scale",
    "wireguard",
}
"""Parts that take long, or need packages that are not installed by default."""


def main() -> int:
    """Measure the parts named on the command line (all quick ones if none), and write the pages."""
    chosen = sys.argv[1:] or [part for part in GOALS if part not in ON_REQUEST]
    parts = sorted({*GOALS, *ON_REQUEST})
    if unknown := set(chosen) - set(parts):
        sys.exit(f"there is no part {min(unknown)}; there are {', '.join(parts)}")
    measured = [part for part in chosen if _measure_in_process(part)]
    results = load()
    lines = [line for part in measured if part in GOALS for line in GOALS[part](results[part]["result"])]
    print(speed_table(lines))
    write_pages()
    print("wrote docs/measurements.md and the pages in bench/results")
    if failed := [part for part in chosen if part not in measured]:
        print(f"failed, and kept the previous result: {' '.join(failed)}", file=sys.stderr)
        return 2
    return 0 if all(line.met for line in lines) else 1


def _measure_in_process(part: str) -> bool:
    """Whether it succeeded. If not, its process has printed why."""
    print(f"bench {part} ...", flush=True)
    began = time.monotonic()
    process = multiprocessing.get_context("fork").Process(target=_measure, args=(part,))
    process.start()
    process.join()
    outcome = "done" if process.exitcode == 0 else "FAILED"
    print(f"bench {part}: {outcome} after {time.monotonic() - began:.0f} s", flush=True)
    return process.exitcode == 0


def _measure(part: str) -> None:
    module, code = importlib.import_module(f"bench.{part}"), _code()
    result = module.run()
    save(part, code, _machine(), result, module.rivals() if hasattr(module, "rivals") else {})


def _code() -> str:
    """The commit that is measured."""
    command = ["git", "rev-parse", "--short", "HEAD"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.strip()


def _machine() -> str:
    kernel = platform.release().split("-")[0]
    return f"Linux {kernel}, Python {platform.python_version()}, {os.cpu_count()} cores"


if __name__ == "__main__":
    sys.exit(main())
