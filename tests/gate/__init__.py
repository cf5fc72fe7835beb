"""Chooses slow tests for the gate of ``.ci/run``, in addition to those with the marker ``gate``.

``make choose-gate`` writes ``by_coverage.txt``. Each line is a file, relative to ``tests``.
"""

from pathlib import Path

BY_COVERAGE = Path(__file__).with_name("by_coverage.txt")


def chosen_files() -> set[Path]:
    lines = BY_COVERAGE.read_text().splitlines()
    return {BY_COVERAGE.parents[1] / line for line in lines if not line.startswith("#")}
