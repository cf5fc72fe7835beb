"""A minimal Debian system that downloads packages as this machine does, but has none of its programs."""

import shutil
import subprocess
from pathlib import Path

from lab import run
from lab.debian import REPOSITORY

NEWEST_PYTHON = "3.15"
SYSTEMS = "debian-12", f"debian-13-python-{NEWEST_PYTHON}"
_SCRIPTS = REPOSITORY / "scripts"


class BareSystem:
    """One of ``SYSTEMS`` in the directory ``root``, with only make and ``packages``, and without systemd."""

    def __init__(self, root: Path, system: str, *packages: str) -> None:
        self.root = root
        suite = "bookworm" if system == "debian-12" else "trixie"
        files = run([_SCRIPTS / "debian-root", suite, "make", *packages], timeout=3600).stdout.strip()
        run(["cp", "--archive", files, root], timeout=600)
        if "python" in system:
            self._install_python()

    def _install_python(self) -> None:
        requirement = f"python {NEWEST_PYTHON}.* *_cp{NEWEST_PYTHON.replace('.', '')}"
        install = _SCRIPTS / "conda", f"python-{NEWEST_PYTHON}", "--relocate", "/opt/python", requirement
        shutil.copytree(run(install, timeout=900).stdout.strip(), self.root / "opt/python", symlinks=True)
        # Not a link: a virtual environment would look for the standard library beside it.
        wrapper = self.root / "usr/local/bin/python3"
        wrapper.write_text('#!/bin/sh\nexec /opt/python/bin/python3 "$@"\n')
        wrapper.chmod(0o755)

    def sh(self, script: str, status: int = 0) -> str:
        """Run a script as root, and check its exit status; returns all that it printed."""
        done = subprocess.run(
            [_SCRIPTS / "in-debian", self.root, "bash", "-ec", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        print(f"# {script}\n{done.stdout}")
        assert done.returncode == status, f"`{script}` exited with {done.returncode}"
        return done.stdout
