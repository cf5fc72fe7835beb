"""The packages that are installed."""

from pathlib import Path

import pytest

from systems.install.packages import build_packages


@pytest.fixture(scope="session")
def debian_packages(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """The Debian package of this version, and the same as a later one."""
    return build_packages(tmp_path_factory.mktemp("packages"))
