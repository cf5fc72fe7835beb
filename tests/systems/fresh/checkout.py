"""What a new user has: a copy of the repository, and the commands of its README."""

import os
import re
from pathlib import Path

from lab import run
from lab.debian import REPOSITORY

COMMIT = os.environ.get("COMMIT") or "HEAD"
README = (REPOSITORY / "README.md").read_text()


def code_blocks(language: str) -> list[str]:
    """The README's blocks, in their order."""
    return re.findall(rf"^```{language}\n(.*?)^```", README, re.MULTILINE | re.DOTALL)


def clone(directory: Path) -> Path:
    """A clone of the commit, which lacks all that earlier commands have installed or built."""
    commit = run(["git", "-C", REPOSITORY, "rev-parse", COMMIT]).stdout.strip()
    run(["git", "clone", "--quiet", "--no-hardlinks", "--no-checkout", REPOSITORY, directory], timeout=600)
    run(["git", "-C", directory, "checkout", "--quiet", commit], timeout=600)
    return directory


def unpack_archive(directory: Path) -> Path:
    """The commit's files without the history, as in a downloaded archive."""
    directory.mkdir()
    script = 'git -C "$1" archive "$2" | tar --extract --directory "$3"'
    run(["bash", "-o", "pipefail", "-c", script, "bash", REPOSITORY, COMMIT, directory], timeout=600)
    return directory
