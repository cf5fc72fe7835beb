"""Private files are replaced atomically, and only if that changes something."""

import errno
import os
import tempfile
from pathlib import Path
from unittest.mock import Mock

import pytest

from tulle.host.state.atomic_files import write_private


def test_a_full_disk_fails_only_a_write_that_changes_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemon writes the password file at each start."""
    file = tmp_path / "password"
    write_private(file, b"current\n")
    monkeypatch.setattr(tempfile, "mkstemp", Mock(side_effect=OSError(errno.ENOSPC, "disk full")))
    write_private(file, b"current\n")
    with pytest.raises(OSError, match="disk full"):
        write_private(file, b"another\n")
    assert file.read_bytes() == b"current\n"


def test_a_readable_file_with_the_same_content_becomes_private(tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_bytes(b"current\n")
    file.chmod(0o644)
    write_private(file, b"current\n")
    assert file.stat().st_mode & 0o777 == 0o600


def test_the_rename_is_durable_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file, synced = tmp_path / "password", []
    monkeypatch.setattr(os, "fsync", lambda handle: synced.append((os.fstat(handle).st_ino, file.exists())))
    write_private(file, b"new")
    assert synced == [(file.stat().st_ino, False), (tmp_path.stat().st_ino, True)]
