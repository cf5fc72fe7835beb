"""Private files are replaced atomically, and only if that changes something."""

import errno
import os
import struct
import tempfile
from pathlib import Path

import pytest

from testlib.stand_ins import raising
from tulle.host.state.atomic_files import replace_file, write_private


def test_a_full_disk_fails_only_a_write_that_changes_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemon writes the password file at each start."""
    file = tmp_path / "password"
    write_private(file, b"current\n")
    monkeypatch.setattr(tempfile, "mkstemp", raising(OSError(errno.ENOSPC, "disk full")))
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


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to others")
def test_a_replaced_file_keeps_its_group_and_its_acl(tmp_path: Path) -> None:
    file = tmp_path / "dynamic.yaml"
    file.touch()
    os.chown(file, 5, 4)
    # As after `setfacl -m u:7:r`: tag, permissions and ID of owner, user, group, mask and others.
    entries = (0x01, 6, -1), (0x02, 4, 7), (0x04, 4, -1), (0x10, 4, -1), (0x20, 0, -1)
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(file, "system.posix_acl_access", acl)

    for mode, owner in ((None, 5), (0o640, 0)):
        replace_file(file, b"new", mode)
        assert (file.stat().st_uid, file.stat().st_gid, file.stat().st_mode & 0o777) == (owner, 4, 0o640)
        assert os.getxattr(file, "system.posix_acl_access") == acl
    write_private(file, b"secret")
    assert file.stat().st_mode & 0o777 == 0o600
    assert "system.posix_acl_access" not in os.listxattr(file)
