"""A reader of an image's configuration waits, but not for ever."""

import asyncio
import errno
import os
from pathlib import Path
from unittest.mock import patch

import pytest

from tulle.host.concurrency import failures
from tulle.runtimes.docker.client import Info
from tulle.runtimes.docker.plugin.networks import creation_delay
from tulle.runtimes.docker.plugin.networks.creation_delay import delayed_containers


@pytest.fixture
def image(tmp_path: Path) -> Path:
    path = tmp_path / "image/overlay2/imagedb/content/sha256/0123"
    path.parent.mkdir(parents=True)
    path.touch()
    return path


def open_without_waiting(path: Path) -> None:
    os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))


async def test_docker_waits_until_the_end(tmp_path: Path, image: Path) -> None:
    async with delayed_containers(Info(docker_root_dir=str(tmp_path))) as is_complete:
        assert is_complete
        with pytest.raises(BlockingIOError):
            open_without_waiting(image)
    open_without_waiting(image)


async def test_an_image_that_docker_is_reading_is_leased_afterwards(tmp_path: Path, image: Path) -> None:
    engine = Info(docker_root_dir=str(tmp_path))
    with image.open() as reading:
        async with delayed_containers(engine) as is_complete:
            assert (is_complete, failures.problems()) == (False, [])
        asyncio.get_running_loop().call_soon(reading.close)
        async with delayed_containers(engine) as is_complete:
            assert is_complete


async def test_the_delay_is_incomplete_with_too_many_images_or_none(
    tmp_path: Path, image: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(creation_delay, "file_limit", lambda: creation_delay.FILE_SHARE)
    image.with_name("4567").touch()
    for root in (tmp_path, tmp_path / "unknown"):
        async with delayed_containers(Info(docker_root_dir=str(root))) as is_complete:
            assert not is_complete


async def test_the_delay_has_a_limit(tmp_path: Path, image: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(creation_delay, "MAX_DELAY", 0)
    async with delayed_containers(Info(docker_root_dir=str(tmp_path))):
        await asyncio.sleep(0.01)
        open_without_waiting(image)


async def test_a_file_system_without_leases_is_reported(tmp_path: Path, image: Path) -> None:
    with patch("fcntl.fcntl", side_effect=OSError(errno.EINVAL, "invalid")):
        async with delayed_containers(Info(docker_root_dir=str(tmp_path))) as is_complete:
            assert not is_complete
            assert "cannot be leased" in str(failures.problems())
    async with delayed_containers(Info(docker_root_dir=str(tmp_path))):
        assert failures.problems() == []


@pytest.mark.parametrize("root", ["docker/containerd/daemon", "system"])
async def test_containerd_waits_too(tmp_path: Path, root: str, monkeypatch: pytest.MonkeyPatch) -> None:
    manifest = tmp_path / root / "io.containerd.content.v1.content/blobs/sha256/0123"
    manifest.parent.mkdir(parents=True)
    manifest.touch()
    monkeypatch.setattr(creation_delay, "CONTAINERD_SOCKET", tmp_path / "containerd.sock")
    monkeypatch.setattr(creation_delay, "CONTAINERD_CONFIG", tmp_path / "config.toml")
    if root == "system":
        creation_delay.CONTAINERD_SOCKET.touch()
        creation_delay.CONTAINERD_CONFIG.write_text(f'root = "{tmp_path / root}"')
    store = ["driver-type", "io.containerd.snapshotter.v1"]
    engine = Info(docker_root_dir=str(tmp_path / "docker"), driver_status=[store])
    async with delayed_containers(engine):
        with pytest.raises(BlockingIOError):
            open_without_waiting(manifest)
