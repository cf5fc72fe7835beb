"""One application whose parts run in Docker, Podman 5, Podman 4 and containerd: the demonstration of it."""

import subprocess
import sys
from pathlib import Path

import pytest

from lab import podman

DEMO = Path(__file__).parents[3] / "demo" / "engines_demo.py"


@pytest.mark.skipif(bool(podman.missing()), reason=podman.missing())
def test_containers_of_all_engines_find_each_other() -> None:
    done = subprocess.run([sys.executable, DEMO], capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "a container of containerd reads: web: api: 4 books" in done.stdout
