"""The directory of a bare system."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from lab import run


@pytest.fixture
def root(tmp_path: Path) -> Iterator[Path]:
    """It is deleted after the test, because it grows to gigabytes."""
    yield tmp_path / "root"
    run(["rm", "-rf", "--one-file-system", tmp_path / "root"], timeout=600)
