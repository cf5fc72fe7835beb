"""The versions of Python packages that an installation with pip may keep."""

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]


@pytest.mark.gate
def test_no_vulnerable_pynacl_is_allowed() -> None:
    """CVE-2025-69277 affects the versions before 1.6.2."""
    allowed = {required.name: required.specifier for required in map(Requirement, PROJECT["dependencies"])}
    assert list(allowed["pynacl"].filter(["1.5.0", "1.6.1", "1.6.2"])) == ["1.6.2"]
