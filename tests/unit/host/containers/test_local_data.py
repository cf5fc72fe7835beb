"""Which mounts are local data, and when that data is gone."""

import shutil
from pathlib import Path

import pytest
from msgspec import structs

from tulle.host.containers import local_data as module
from tulle.host.containers.local_data import (
    DataMount,
    has_files,
    is_deleted,
    local_data,
    locate,
    volume_mount,
)


def test_directories_are_data_even_before_the_engine_creates_them(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    directory, missing, file = (DataMount(str(tmp_path / name)) for name in ("", "missing", "file"))
    assert local_data([directory, missing, file], "") == (directory, missing)


@pytest.mark.parametrize(
    "path",
    [
        *("/", "/tmp", "/var/run/docker.sock", "/etc/ssl", "/var/log", "/lib/modules", "/lib64"),
        *("/var/lib/containerd", "/var/lib/dbus", "/usr/share/ca-certificates", "/usr/share/fonts"),
    ],
)
@pytest.mark.parametrize("project_directory", ["/srv/shop", "/"])
def test_the_systems_directories_are_not_data(path: str, project_directory: str) -> None:
    assert not local_data([DataMount(path)], project_directory)


def test_a_project_in_a_system_directory_has_data() -> None:
    assert local_data([DataMount("/etc/compose/shop/data")], "/etc/compose/shop")


def test_shared_storage_is_not_local(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_mounts", lambda root: {"/": "ext4", "/mnt/nas": "nfs4"})
    assert local_data([DataMount("/mnt/nas/shop"), DataMount("/mnt/nasty")], "") == (DataMount("/mnt/nasty"),)


@pytest.mark.parametrize(
    ("driver", "options", "path"),
    [
        ("local", {}, "/volume"),
        ("local", {"type": "none", "o": "bind", "device": "/srv/data"}, "/srv/data"),
        ("local", {"type": "nfs", "o": "addr=192.0.2.1", "device": ":/data"}, None),
        ("local", {"type": "tmpfs", "device": "tmpfs"}, None),
        ("rclone", {}, None),
    ],
)
def test_volumes(driver: str, options: dict[str, str], path: str | None) -> None:
    assert volume_mount(DataMount("/volume", "data"), driver, options) == (path and DataMount(path, "data"))


def test_data_on_a_disk_that_is_not_mounted_is_not_deleted(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    location = locate(str(tmp_path / "data"))
    assert location is not None
    assert not is_deleted(location)
    shutil.rmtree(tmp_path / "data")
    assert is_deleted(location)
    assert not is_deleted(structs.replace(location, mount_point=str(tmp_path)))


def test_directories_and_placeholders_are_no_files(tmp_path: Path) -> None:
    (tmp_path / "deep").mkdir()
    (tmp_path / ".gitkeep").touch()
    assert not has_files(str(tmp_path))
    assert not has_files(str(tmp_path / "missing"))
    (tmp_path / "deep" / "settings").touch()
    assert has_files(str(tmp_path))
