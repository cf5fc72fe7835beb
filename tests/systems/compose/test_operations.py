"""The fixed histories of ``scripts/stress operations``: a tour, and each that has found a bug."""

from pathlib import Path

import pytest

from lab import Lab
from stress.operations.history import KEPT_HISTORIES, History
from stress.operations.runs import create_player


@pytest.mark.parametrize("file", sorted(KEPT_HISTORIES.glob("*.txt")), ids=lambda file: file.stem)
def test_a_history_has_no_finding(lab: Lab, file: Path) -> None:
    history = History.parse(file.read_text())
    create_player(lab, history.variants).play(history.steps)
