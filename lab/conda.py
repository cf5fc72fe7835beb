"""Programs from conda-forge, for what Debian lacks or has in an old version."""

from pathlib import Path

from lab.namespace import run

_SCRIPT = Path(__file__).parents[1] / "scripts" / "conda"


def conda_prefix(package: str, version: str) -> Path:
    """The directory into which the package is installed, at the first call."""
    installed = run([_SCRIPT, f"{package}-{version}", f"{package}={version}"], timeout=900)
    return Path(installed.stdout.strip())
