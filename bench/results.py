"""The results: one JSON file for each part, with the figures of its runs and their origin."""

import hashlib
import json
import os
import platform
import re
import subprocess
from pathlib import Path
from typing import Any

from bench import ROOT
from bench.effort import effort
from bench.parts import PARTS
from bench.spread import merge
from tulle import __version__

DIRECTORY = effort(ROOT / "bench" / "results", ROOT / "build" / "bench-smoke")
_PRESENTATION = "results", "page.py", "rows.py", "headlines.py"
"""These cannot change a figure, so editing them keeps the earlier runs."""
_MEASURED = "src", "bench", *(f":!bench/{name}" for name in _PRESENTATION)
NO_PARTITION = "no partition"
"""The control in the results of partitions."""

Entries = dict[str, dict[str, Any]]
"""By part: the keys of ``origin``, ``rivals``, and ``runs``: what each call of ``run()`` returned."""
Figures = dict[str, Any]
"""By part, its merged runs: each number is a ``Spread``."""


def load() -> Entries:
    files = {part: DIRECTORY / f"{part}.json" for part in PARTS}
    return {part: json.loads(file.read_text()) for part, file in files.items() if file.exists()}


def figures(entries: Entries) -> Figures:
    return {part: merge(entry["runs"]) for part, entry in entries.items()}


def add_run(part: str, conditions: dict[str, Any], result: Any) -> None:
    """``conditions``: ``origin`` and ``rivals``. Runs under other conditions are replaced."""
    before = load().get(part, {})
    is_same = all(before.get(key) == conditions[key] for key in ("source", "machine", "rivals"))
    entry = conditions | {"runs": [*(before["runs"] if is_same else ()), result]}
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    (DIRECTORY / f"{part}.json").write_text(json.dumps(entry, indent=1) + "\n")


def origin() -> dict[str, str]:
    """What is measured, and on which machine."""
    modified = " with changes" if _git("status", "--porcelain", "src") else ""
    return {
        "version": __version__,
        "commit": _git("rev-parse", "--short=8", "HEAD") + modified,
        "source": source_digest(),
        "machine": _machine(),
    }


def source_digest() -> str:
    """Changes with the tracked files of the product and the benchmarks, even before a commit."""
    state = _git("ls-files", "--stage", *_MEASURED) + _git("diff", "--", *_MEASURED)
    return hashlib.sha256(state.encode()).hexdigest()[:16]


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).strip()


def _machine() -> str:
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    cpus = f"{os.cpu_count()} cores of {model[1] if model else platform.machine()}"
    return f"Linux {platform.release().split('-')[0]}, Python {platform.python_version()}, {cpus}"
