"""The rules of ``policy add`` survive a loss of the state file."""

from pathlib import Path

import pytest

from testlib.problem_codes import provoked
from tulle.config.options import LaunchOptions
from tulle.daemon import cleanup
from tulle.daemon.state.cut_off import CutOffContainers
from tulle.events import Save
from tulle.features.policy.outside_copy import RETRY, OutsideCopy
from tulle.features.policy.store import NOTHING, PolicyStore, StoredPolicy
from tulle.host.state import safeguards
from tulle.problems import Code

DB, WEB = "d" * 64, "e" * 64
COMMAND = StoredPolicy(command="web:5432", in_docker=True)


def start_without_state(directory: Path) -> tuple[PolicyStore, OutsideCopy, list[Save]]:
    saved: list[Save] = []
    stored = PolicyStore([], saved.append)
    return stored, OutsideCopy(stored, str(directory / "state")), saved


async def test_commands_are_restored_until_they_are_reset(tmp_path: Path) -> None:
    stored, copy, _ = start_without_state(tmp_path)
    stored.put(DB, COMMAND)
    stored.put(WEB, StoredPolicy(label="lb"))
    await copy.check.finish()

    stored, copy, saved = start_without_state(tmp_path)
    assert stored.all() == {DB: COMMAND}
    assert [record.key for record in saved] == [DB]
    stored.put(DB, NOTHING)
    await copy.check.finish()
    assert start_without_state(tmp_path)[0].all() == {}


async def test_commands_outlast_leaving_the_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stored, copy, _ = start_without_state(tmp_path)
    stored.put(DB, COMMAND)
    await copy.check.finish()
    monkeypatch.setattr(cleanup, "installed_files", lambda *_: None)
    cleanup.remove_state(LaunchOptions(state_dir=str(tmp_path / "state"), socket=str(tmp_path / "socket")))
    assert start_without_state(tmp_path)[0].all() == {DB: COMMAND}


async def test_leaving_prints_the_rules_that_the_copy_lacks(tmp_path: Path) -> None:
    stored, copy, _ = start_without_state(tmp_path)
    stored.put(DB, COMMAND)
    cut_off = CutOffContainers(str(tmp_path / "state"))
    (warning,) = await cut_off.record([], stored.all(), None, "tulle")
    assert "tulle.allow=web:5432" in warning
    await copy.check.finish()
    assert await cut_off.record([], stored.all(), None, "tulle") == []


async def test_a_copy_that_cannot_be_written_is_a_problem(tmp_path: Path) -> None:
    stored, copy, _ = start_without_state(tmp_path)
    safeguards.path_of(str(tmp_path / "state"), safeguards.POLICIES).mkdir(parents=True)
    stored.put(DB, COMMAND)
    assert await copy._write() == RETRY
    assert copy.problem is not None
    assert "cannot be written" in provoked(Code.SAFEGUARD_UNWRITABLE, [copy.problem])


@pytest.mark.parametrize("damage", [b"\0\xff", b"[]"])
async def test_a_damaged_copy_is_rewritten_from_the_state(tmp_path: Path, damage: bytes) -> None:
    state_dir = str(tmp_path / "state")
    safeguards.path_of(state_dir, safeguards.POLICIES).write_bytes(damage)
    stored = PolicyStore([], lambda _: None)
    stored.put(DB, COMMAND)
    await OutsideCopy(stored, state_dir).check.finish()
    assert start_without_state(tmp_path)[0].all() == {DB: COMMAND}
