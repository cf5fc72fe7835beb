"""The runner of CI's steps, and the list of the gate."""

import ast
import runpy
import shutil
import subprocess
from pathlib import Path

import pytest

import gate
from e2e.releases import PREVIOUS_RELEASE
from lab.released import released_source

ROOT = Path(__file__).parents[2]
STEPS = """
GATE=("good fragile" last)
NIGHTLY=(at-night)
prepare() { mkdir -p build; }
step_good() { echo good >>build/ran; }
step_fragile() { echo fragile >>build/ran; cat build/repaired; true; }
step_last() { echo last >>build/ran; }
step_at_night() { echo at-night >>build/ran; }
"""


def commit(checkout: Path) -> None:
    git = "git", "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"
    for arguments in (["init"], ["add", "."], ["commit", "--message=change"]):
        subprocess.run([*git, *arguments], cwd=checkout, check=True, capture_output=True)


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    for file in (".ci/run", "scripts/clean-environment", ".gitignore"):
        (tmp_path / file).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / file, tmp_path / file)
    (tmp_path / ".ci/steps").write_text(STEPS)
    (tmp_path / "build").mkdir()
    commit(tmp_path)
    return tmp_path


def run_ci(checkout: Path, *arguments: str) -> tuple[int, list[str]]:
    """The exit status, and the steps that ran."""
    ran = checkout / "build/ran"
    ran.write_text("")
    done = subprocess.run([checkout / ".ci/run", *arguments], check=False)
    return done.returncode, sorted(ran.read_text().split())


def test_a_failure_keeps_its_log_and_the_run_resumes(checkout: Path) -> None:
    assert run_ci(checkout) == (1, ["fragile", "good", "last"])
    assert "build/repaired" in (checkout / "build/ci/fragile.log").read_text()
    (checkout / "build/repaired").touch()
    assert run_ci(checkout) == (0, ["fragile"])
    assert run_ci(checkout, "all") == (0, ["at-night"])
    assert run_ci(checkout, "good") == (0, ["good"])


def test_no_result_outlasts_a_change(checkout: Path) -> None:
    whole_gate = (1, ["fragile", "good", "last"])
    assert run_ci(checkout) == whole_gate
    (checkout / "new.py").touch()
    assert run_ci(checkout) == run_ci(checkout) == whole_gate
    commit(checkout)
    assert run_ci(checkout) == whole_gate


def test_an_unknown_step_is_refused_before_any_runs(checkout: Path) -> None:
    assert run_ci(checkout, "good", "misspelt") == (2, [])


def test_the_gate_lists_only_tests_that_exist() -> None:
    """A renamed file would otherwise leave the gate unnoticed."""
    assert [file for file in gate.chosen_files() if not file.exists()] == []


@pytest.mark.slow
def test_the_guests_of_other_kernels_give_each_test_its_arguments() -> None:
    """They call tests without pytest, and only at night."""
    script = runpy.run_path(str(ROOT / "scripts/test-kernels"))
    for test in {test for part in (script["AREAS"], *script["PARTS"].values()) for test in part.values()}:
        module, _, call = test.partition("@")[0].partition(":")
        name, *parameters = call.split("/")
        directory = ROOT / ("tests" if "." in module else "tests/systems/kubernetes")
        source = ast.parse((directory / f"{module.replace('.', '/')}.py").read_text())
        (function,) = (node for node in source.body if getattr(node, "name", "") == name)
        assert len(function.args.args) - len(function.args.defaults) == 1 + len(parameters), test


def test_the_previous_release_unpacks_nothing_into_this_checkout(tmp_path: Path) -> None:
    """Unpacked tools have absolute paths, which would point into its deleted clone."""
    released_source(PREVIOUS_RELEASE)  # skips this test in a source archive
    marker = Path("build") / tmp_path.name
    test = tmp_path / "test_unpacking.py"
    test.write_text(f"import os\ndef test_unpacking(): os.mkdir('{marker}')")
    subprocess.run([ROOT / "scripts/test-previous-release", test], check=True, capture_output=True)
    assert not (ROOT / marker).exists()
