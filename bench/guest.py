"""Runs a part in an emulated guest with Debian 13's kernel and one CPU, for machines without WireGuard.

The guest's clock counts instructions, because the speed of emulation varies more than the paths differ.
A busy second there takes many real seconds, but an idle second only one. So parts must poll rarely.
"""

import compileall
import json
import os
import platform
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from bench import ROOT
from bench.effort import SMOKE
from lab.lab import Lab

POLL_INTERVAL = 1.0
"""Seconds, for ``wait_until``."""


def measure_in_guest(module: str, program: Path) -> dict[str, Any]:
    """The result that ``module`` passes to ``report``. Its other output is printed as it arrives."""
    for directory in ("src", "bench", "lab"):  # or the guest would compile them
        compileall.compile_dir(ROOT / directory, quiet=1)
    environment = "LAB_SLOWNESS=10", f"SMOKE={SMOKE:d}", f"PATH={os.environ['PATH']}"
    in_guest = "env", *environment, sys.executable, "-u", "-m", module, program
    began = time.monotonic()
    with tempfile.TemporaryDirectory() as shared:
        guest = subprocess.Popen(
            [ROOT / "scripts" / "kernel", "trixie", *in_guest],
            cwd=ROOT,
            env=os.environ | {"CPUS": "1", "CLOCK": "instructions", "TIMEOUT": "2400", "SHARED": shared},
            stdout=subprocess.DEVNULL,
        )
        for line in _follow(Path(shared, "output"), guest):
            print(f"guest, after {time.monotonic() - began:.0f} s: {line}", flush=True)
        if guest.returncode:
            sys.exit("the measurement in the guest failed")
        return json.loads(Path(shared, "result.json").read_text())


def report(measure: Callable[[Path], dict[str, Any]]) -> None:
    """The main function of a part in the guest."""
    print(f"Linux {kernel_version()} has started")
    Lab.save_cpu()  # emulated commands take minutes otherwise, and none runs while a path is measured
    Path("/mnt/result.json").write_text(json.dumps(measure(Path(sys.argv[1]))))


def kernel_version() -> str:
    return platform.release().split("+")[0].split("-")[0]


def _follow(file: Path, writer: subprocess.Popen[bytes]) -> Iterator[str]:
    """Each complete line, until the writer has exited."""
    seen, is_running = 0, True
    while is_running:
        time.sleep(1)
        is_running = writer.poll() is None
        lines = file.read_text(errors="replace").split("\n")[:-1] if file.exists() else []
        yield from lines[seen:]
        seen = len(lines)
