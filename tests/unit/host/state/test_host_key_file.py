"""The key of a host stays with it, whichever of its two places is lost."""

import os
from pathlib import Path
from random import Random

import pytest

from tulle.errors import StorageError
from tulle.host.state.host_key_file import FILE, own_key
from tulle.host.state.state_backup import write_backup
from tulle.host.state.store import Store


def test_a_host_keeps_its_key_and_nobody_else_can_read_it(tmp_path: Path) -> None:
    key, saved, notes = own_key(tmp_path, [], Random(1))
    assert not notes
    assert (tmp_path / FILE).stat().st_mode & 0o777 == 0o600
    assert own_key(tmp_path, saved, Random(2))[0].public == key.public
    assert os.listdir(tmp_path) == [FILE]


@pytest.mark.parametrize("damage", [None, b"", b"garbage", b"tulle host key 1 c2hvcnQ=\n", b"\xff" * 1000])
def test_a_lost_or_damaged_key_file_comes_back_from_the_state_file(
    tmp_path: Path, damage: bytes | None
) -> None:
    key, saved, _ = own_key(tmp_path, [], Random(1))
    (tmp_path / FILE).unlink()
    if damage is not None:
        (tmp_path / FILE).write_bytes(damage)
    again, more, notes = own_key(tmp_path, saved, Random(2))
    assert again.public == key.public
    assert not more
    assert "restored from the copy" in notes[0]
    assert own_key(tmp_path, [], Random(3))[0].public == key.public


def test_a_lost_state_file_gets_its_copy_back(tmp_path: Path) -> None:
    key, saved, _ = own_key(tmp_path, [], Random(1))
    for records in ([], [("daemon", FILE, b"short")]):
        again, more, notes = own_key(tmp_path, records, Random(2))
        assert (again.public, more, notes) == (key.public, saved, [])


def test_a_damaged_key_without_a_copy_is_reported_with_a_remedy(tmp_path: Path) -> None:
    (tmp_path / FILE).write_bytes(b"garbage")
    _, saved, notes = own_key(tmp_path, [], Random(1))
    assert len(saved) == 1
    assert "tulle host forget --key" in notes[0]


def test_a_directory_that_cannot_be_written_is_reported(tmp_path: Path) -> None:
    with pytest.raises(StorageError, match="host-key, cannot be used"):
        own_key(tmp_path / "missing", [], Random(1))


def test_a_backup_is_complete_and_readable_for_its_owner_only(tmp_path: Path) -> None:
    """Even if there is an earlier copy that others can read."""
    key, saved, _ = own_key(tmp_path, [], Random(1))
    store = Store(tmp_path / "tulle.db")
    store.commit(saved)
    copy = tmp_path / "copy.db"
    for _ in range(2):
        write_backup(store.path, copy, lambda _: None)
        assert copy.stat().st_mode & 0o777 == 0o600
        copy.chmod(0o644)
    store.close()
    (tmp_path / FILE).unlink()
    restored = Store(copy)
    assert own_key(tmp_path, restored.load(), Random(2))[0].public == key.public
    restored.close()
