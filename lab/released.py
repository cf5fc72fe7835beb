"""The source of released versions, from the repository's history."""

import fcntl
import subprocess
from pathlib import Path
from unittest import SkipTest

from lab.probe import CLONE_LACKS

_ROOT = Path(__file__).resolve().parents[1]
_UNPACKED = _ROOT / "build" / "released-sources"


def released_source(commit: str) -> Path:
    """The ``src`` directory of a commit. All hosts share it, because compiling it takes seconds."""
    directory = _UNPACKED / commit
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "complete").exists():
            archive = subprocess.run(["git", "archive", commit, "src"], cwd=_ROOT, capture_output=True)
            if archive.returncode != 0:
                raise SkipTest(f"{CLONE_LACKS}the commit {commit}: {archive.stderr.decode().strip()}")
            subprocess.run(["tar", "--extract", "--directory", directory], input=archive.stdout, check=True)
            (directory / "complete").touch()
    return directory / "src"
