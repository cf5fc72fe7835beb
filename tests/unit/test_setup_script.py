"""``scripts/setup`` leaves the software of its machine in place. Stubs stand for the package manager."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_it_does_not_replace_dockers_own_packages(tmp_path: Path) -> None:
    """Debian's docker.io conflicts with docker-ce, and apt would resolve that by removing docker-ce."""
    (tmp_path / "scripts").mkdir()
    for name in ("scripts/setup", "scripts/packages", "scripts/return-files", ".python-version"):
        shutil.copy(ROOT / name, tmp_path / name)
    stubs = {
        "id": "echo 0",
        "dockerd": "",
        "dpkg-query": "echo not-installed",
        "apt-get": 'echo "$@" >arguments; case "$*" in *update) ;; *) exit 100 ;; esac',
    }
    for name, script in stubs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "PYTHON": sys.executable}
    done = subprocess.run(
        [tmp_path / "scripts/setup", "docker"], env=environment, capture_output=True, text=True, check=False
    )
    assert "apt-get could not install" in done.stderr
    arguments = (tmp_path / "arguments").read_text().split()
    assert {"install", "--no-remove", "nftables"} <= set(arguments)
    assert "docker.io" not in arguments
