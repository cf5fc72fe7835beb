"""The static executables, as they are installed."""

import json
import os
import subprocess
from importlib import resources

import pytest

from tulle.host import programs
from tulle.runtimes.cni.files import VERSIONS

DIRECTORY = resources.files(programs)


@pytest.mark.parametrize("machine", ["x86_64", "aarch64"])
@pytest.mark.parametrize("name", ["wait", "plugin"])
def test_the_executables_are_statically_linked(name: str, machine: str) -> None:
    """A few kB, linked statically: no program header asks for an interpreter or a library."""
    program = (DIRECTORY / f"{name}-{machine}").read_bytes()
    assert len(program) < 8000
    assert program[:5] == b"\x7fELF\x02"
    kinds = [
        int.from_bytes(program[at : at + 4], "little")
        for at in range(64, 64 + 56 * int.from_bytes(program[56:58], "little"), 56)
    ]
    assert 1 in kinds
    assert not {2, 3} & set(kinds)


def test_the_plugin_says_what_it_supports_without_a_daemon() -> None:
    plugin = str(DIRECTORY / f"plugin-{os.uname().machine}")
    said = subprocess.run(plugin, env={"CNI_COMMAND": "VERSION"}, capture_output=True, check=True).stdout
    assert json.loads(said)["supportedVersions"] == list(VERSIONS)
    for arguments in ([], ["info"]):
        said = subprocess.run([plugin, *arguments], env={}, capture_output=True, check=True).stdout
        assert json.loads(said)["api_version"] == "1.0.0"


def test_other_architectures_have_no_executables(monkeypatch: pytest.MonkeyPatch) -> None:
    assert programs.compiled("plugin")
    monkeypatch.setattr(programs.platform, "machine", lambda: "mips")
    assert programs.compiled("plugin") is None
