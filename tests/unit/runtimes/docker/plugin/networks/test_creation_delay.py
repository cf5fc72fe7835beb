"""A reader of an image's configuration waits, but not for ever."""

import asyncio
import errno
import os
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import patch

import pytest

from tulle.host.concurrency import failures
from tulle.runtimes.docker.client import Info
from tulle.runtimes.docker.plugin.networks import creation_delay
from tulle.runtimes.docker.plugin.networks.creation_delay import CreationDelay


@pytest.fixture
def image(tmp_path: Path) -> Path:
    path = tmp_path / "image/overlay2/imagedb/content/sha256/0123"
    path.parent.mkdir(parents=True)
    path.touch()
    return path


def open_without_waiting(path: Path) -> None:
    os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))


async def test_docker_waits_until_the_end(tmp_path: Path, image: Path) -> None:
    with CreationDelay().hold(Info(docker_root_dir=str(tmp_path))), pytest.raises(BlockingIOError):
        open_without_waiting(image)
    open_without_waiting(image)


async def test_concurrent_replacements_share_the_leases(tmp_path: Path, image: Path) -> None:
    delay, engine = CreationDelay(), Info(docker_root_dir=str(tmp_path))
    with ExitStack() as second:
        with delay.hold(engine):
            second.enter_context(delay.hold(engine))
        with pytest.raises(BlockingIOError):
            open_without_waiting(image)
    open_without_waiting(image)


async def test_a_waiting_container_is_noticed(tmp_path: Path, image: Path) -> None:
    delay = CreationDelay()
    with delay.hold(Info(docker_root_dir=str(tmp_path))):
        waiting = asyncio.create_task(delay.wait_for_container(3600))
        await asyncio.sleep(0.01)
        assert not waiting.done()
        reader = asyncio.create_task(asyncio.to_thread(image.read_bytes))
        await asyncio.wait_for(waiting, 30)
    assert await reader == b""


async def test_the_delay_has_a_limit(tmp_path: Path, image: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(creation_delay, "MAX_DELAY", 0)
    with CreationDelay().hold(Info(docker_root_dir=str(tmp_path))):
        await asyncio.sleep(0.01)
        open_without_waiting(image)


async def test_a_file_system_without_leases_is_reported(tmp_path: Path, image: Path) -> None:
    with (
        patch("fcntl.fcntl", side_effect=OSError(errno.EINVAL, "invalid")),
        CreationDelay().hold(Info(docker_root_dir=str(tmp_path))),
    ):
        assert "cannot be leased" in str(failures.problems())
    with image.open(), CreationDelay().hold(Info(docker_root_dir=str(tmp_path))):  # Docker is reading it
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
    with CreationDelay().hold(engine), pytest.raises(BlockingIOError):
        open_without_waiting(manifest)
