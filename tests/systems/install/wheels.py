"""The wheels of tulle and of its dependencies."""

import shutil
import subprocess
import sys
from pathlib import Path

from lab.debian import REPOSITORY, Debian
from lab.namespace import run
from systems.release.build import NATIVE
from tulle import __version__

PYTHON = (REPOSITORY / ".python-version").read_text().strip()


def make_version(place: Path, more: str) -> Path:
    """Put a wheel and a git repository into a directory. ``more`` follows the version number."""
    source = place / "tulle"
    source.mkdir()
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(REPOSITORY / name, source)
    shutil.copytree(REPOSITORY / "src", source / "src", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "src/tulle/__init__.py"):
        text = (source / name).read_text()
        (source / name).write_text(text.replace(f'"{__version__}"', f'"{__version__}{more}"'))
    who = ["-c", "user.name=test", "-c", "user.email=test@localhost"]
    for words in (["init", "-q"], ["add", "."], [*who, "commit", "-q", "-m", "All"]):
        run(["git", "-C", source, *words])
    pip("wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", place, source)
    return place


def pip(*words: str | Path) -> None:
    subprocess.run([sys.executable, "-m", "pip", "-q", "--disable-pip-version-check", *words], check=True)


def install_python(machine: Debian) -> None:
    """Make ``python3`` the version that tulle needs, as on a newer distribution."""
    python = Path(run([REPOSITORY / "scripts/conda-python", NATIVE], timeout=900).stdout.strip())
    machine.sh(f"mv {machine.put(python)} /opt/python")
    # Not a link: a virtual environment would look for the standard library beside it.
    script = '#!/bin/sh\nexec /opt/python/bin/python3 "$@"'
    machine.sh(f"echo '{script}' | install /dev/stdin /usr/local/bin/python3")


def dependencies(place: Path, *more: str, python: str = PYTHON) -> Path:
    """What pip and uv would get from the internet, with the packages ``more``."""
    wanted = ["--dest", place / "packages", "--only-binary=:all:", "--python-version", python]
    pip("download", *wanted, "--no-deps", "-r", REPOSITORY / "requirements.lock")
    pip("download", *wanted, "pip", "setuptools", "wheel", *more)
    return place / "packages"


def released_wheel(commit: str, place: Path) -> Path:
    source = place / "released"
    source.mkdir()
    archive = subprocess.check_output(["git", "archive", commit], cwd=REPOSITORY)
    subprocess.run(["tar", "--extract", "--directory", source], input=archive, check=True)
    pip("wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", source, source)
    return next(source.glob("*.whl"))
