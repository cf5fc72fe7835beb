"""Builds the Debian packages that tests and benchmarks install."""

import re
import subprocess
from pathlib import Path

from lab.debian import REPOSITORY
from lab.namespace import run


def build_package() -> Path:
    build = [REPOSITORY / "scripts" / "build-deb"]
    said = subprocess.run(build, check=True, text=True, stdout=subprocess.PIPE).stdout
    return REPOSITORY / said.split(":")[0]


def build_packages(directory: Path) -> tuple[Path, Path]:
    """The package of this version, and in ``directory`` the same as a later version."""
    package = build_package()
    files, later = directory / "files", directory / "tulle_later.deb"
    run(["dpkg-deb", "--raw-extract", package, files])
    for control in (files / "DEBIAN" / "control", files / "usr/lib/tulle/package/control"):
        control.write_text(re.sub("^(Version: .*)$", r"\1+later", control.read_text(), flags=re.MULTILINE))
    run(["dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", files, later], timeout=300)
    return package, later
