"""An error is not taken for a missing file."""

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from tulle.host.system.paths import path_exists
from tulle.runtimes.podman.database import Database
from tulle.runtimes.podman.storage import Storage


def test_what_is_absent(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "dangling").symlink_to("missing")
    (tmp_path / "loop").symlink_to("loop")
    names = "file", "missing", "file/below", "dangling", "loop"
    assert [name for name in names if path_exists(tmp_path / name)] == ["file"]


def test_podman_has_not_lost_its_containers_on_a_failing_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise OSError(errno.EIO, "Input/output error")

    database = Database(Storage(tmp_path, databases=(tmp_path,), images=()))
    assert database.containers() == []
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", fail)
        with pytest.raises(OSError, match="Input/output error"):
            database.containers()
