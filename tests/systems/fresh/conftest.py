"""The directory of a bare system."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from lab import run
from lab.reaper import Reaper


@pytest.fixture
def root(tmp_path: Path) -> Iterator[Path]:
    """It is in memory, because installing and deleting so many files takes minutes on a slow disk."""
    reaper = Reaper()
    reaper.remember("mount", str(tmp_path))
    run(["mount", "--types", "tmpfs", "tmpfs", tmp_path])
    yield tmp_path / "root"
    reaper.finish()
