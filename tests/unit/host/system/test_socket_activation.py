"""Real sockets, and a directory in place of systemd's /proc/1. tests/systems/install has a real systemd."""

import asyncio
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tulle.host.system import socket_activation
from tulle.host.system.socket_activation import SocketActivation
from tulle.runtimes.docker.engine_settings import default_stop_timeout


@pytest.fixture
def unit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The listening socket of a socket unit whose service does not have it."""
    systemd = tmp_path / "1"
    (systemd / "fd").mkdir(parents=True)
    (systemd / "task/1").mkdir(parents=True)
    (systemd / "task/1/children").touch()
    monkeypatch.setattr(socket_activation, "_PROCESSES", tmp_path)
    monkeypatch.setattr(socket_activation, "_SYSTEMD_RUNS", str(systemd))
    with socket.create_server(str(tmp_path / "sock"), family=socket.AF_UNIX) as listener:
        (systemd / "fd/3").symlink_to(Path(f"/proc/self/fd/{listener.fileno()}").readlink())
        yield listener


def test_a_server_that_replaces_systemds_socket_is_found(unit: socket.socket) -> None:
    path = unit.getsockname()
    activation = SocketActivation(path)
    assert asyncio.run(activation.would_start_service())
    Path(path).unlink()
    with socket.create_server(path, family=socket.AF_UNIX):
        assert not asyncio.run(activation.would_start_service())


def test_reading_the_settings_of_a_stopping_engine_does_not_start_it_again(
    unit: socket.socket, tmp_path: Path
) -> None:
    """dockerd closes its socket, and then sends the stop signals, for which tulle reads the stop timeout."""
    (tmp_path / "dockerd").symlink_to("/bin/sh")
    command = [tmp_path / "dockerd", "-c", "echo; read line"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as engine:
        engine.stdout.readline()
        default_stop_timeout(unit.getsockname())
    unit.setblocking(False)
    with pytest.raises(BlockingIOError):
        unit.accept()[0].close()
