"""An unusable state file neither replaces a good backup nor starts a new cluster."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tulle.errors import NoCredentials, UserError
from tulle.host.state import state_backup
from tulle.host.state.store import STATE_FILE, Record, Store
from tulle.host.state.unusable_state import refuse_unusable_state


@pytest.fixture
def state_file(tmp_path: Path) -> Path:
    with closing(Store(tmp_path / "state" / STATE_FILE)) as store:
        store.commit([Record("k", "a", b"1")])
        return store.path


def assert_backup_is_refused(state_file: Path, reason: str) -> None:
    target = state_file.parent.with_name("backups") / "backup.db"
    target.parent.mkdir()
    target.write_bytes(b"earlier backup")
    with pytest.raises(UserError, match=reason):
        state_backup.write_backup(state_file, target, lambda _: None)
    assert target.read_bytes() == b"earlier backup"
    assert list(target.parent.iterdir()) == [target]


@pytest.mark.parametrize("size", [0, 4096])
def test_a_truncated_file_is_not_backed_up(state_file: Path, size: int) -> None:
    state_file.write_bytes(state_file.read_bytes()[:size])
    assert_backup_is_refused(state_file, "make the backup on another host")


def test_a_damaged_copy_does_not_replace_a_backup(state_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_backup, "_copy", lambda _, copy: copy.write_bytes(b"rubbish" * 1000))
    assert_backup_is_refused(state_file, "the copy is damaged")


def test_another_applications_database_starts_no_daemon(state_file: Path) -> None:
    with closing(sqlite3.connect(state_file)) as database:
        database.execute("PRAGMA application_id = 1")
    before = state_file.read_bytes()
    with pytest.raises(NoCredentials, match="a database of something else"):
        refuse_unusable_state(str(state_file.parent), has_bridge=False)
    assert state_file.read_bytes() == before
