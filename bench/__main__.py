"""Run every bench and write the pages of results. As root, on a machine with nothing else to do.

``python -m bench PART...`` measures only these parts.
"""

import os
import platform
import subprocess
import sys
import time
from typing import Any

from bench.all_results import speed_table
from bench.goals import GOALS
from bench.page import ROOT, save, write_pages

ON_REQUEST = {"encrypted", "failover", "install", "plugins", "quorum", "scale", "wireguard"}
"""Parts that take long, or need packages that are not installed by default."""


def main() -> int:
    """Measure the parts named on the command line (all quick ones if none), and write the page."""
    chosen = sys.argv[1:] or [part for part in GOALS if part not in ON_REQUEST]
    if unknown := set(chosen) - set(GOALS) - ON_REQUEST:
        sys.exit(f"there is no part {min(unknown)}; there are {', '.join(GOALS)}")
    lines = []
    for part in chosen:
        print(f"bench {part} ...", flush=True)
        began = time.monotonic()
        result = _run(part)
        print(f"bench {part}: {time.monotonic() - began:.0f} s")
        save(part, _code(), _machine(), result)
        lines += GOALS[part](result) if part in GOALS else []
    print(speed_table(lines))
    write_pages()
    print("wrote docs/measurements.md and bench/results/README.md")
    return 0 if all(line.met for line in lines) else 1


def _run(part: str) -> Any:
    return __import__(f"bench.{part}", fromlist=["run"]).run()


def _code() -> str:
    """The commit that is measured."""
    command = ["git", "rev-parse", "--short", "HEAD"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.strip()


def _machine() -> str:
    kernel = platform.release().split("-")[0]
    return f"Linux {kernel}, Python {platform.python_version()}, {os.cpu_count()} cores"


if __name__ == "__main__":
    sys.exit(main())
