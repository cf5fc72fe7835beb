"""What systemd hears from a daemon that starts, lives or hangs."""

import asyncio
import os
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tulle.daemon import notify
from tulle.daemon.notify import notify_failure, report_life
from tulle.host.threads import Workers


@pytest.fixture
def systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.settimeout(20)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        yield listener


async def heard(systemd: socket.socket) -> str:
    return (await asyncio.to_thread(systemd.recv, 1000)).decode()


async def _until_extended(systemd: socket.socket) -> None:
    while (said := await heard(systemd)) != "EXTEND_TIMEOUT_USEC=400000":
        assert said == "WATCHDOG=1"


async def test_a_slow_start_and_a_slow_stop(systemd: socket.socket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notify, "EXTENSION", 0.4)
    monkeypatch.setenv("WATCHDOG_USEC", "400000")
    monkeypatch.setenv("WATCHDOG_PID", str(os.getpid()))
    ready = asyncio.Event()
    life = asyncio.create_task(report_life(ready, Workers(1).works))
    for _ in range(2):
        assert await heard(systemd) == "EXTEND_TIMEOUT_USEC=400000"
    ready.set()
    while (said := await heard(systemd)) != "WATCHDOG=1":
        assert said.startswith("EXTEND")
    assert await heard(systemd) == "WATCHDOG=1"
    ready.clear()
    await asyncio.wait_for(_until_extended(systemd), 20)
    life.cancel()


async def test_a_daemon_whose_threads_hang_says_nothing(
    systemd: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", "200000")
    workers, go_on, ready = Workers(1), threading.Event(), asyncio.Event()
    ready.set()
    begun = threading.Event()
    hanging = workers.run(lambda: begun.set() or go_on.wait(60))
    assert await asyncio.to_thread(begun.wait, 20)
    life = asyncio.create_task(report_life(ready, workers.works))
    said = [await heard(systemd)]  # before the thread was missed
    systemd.settimeout(1)
    with pytest.raises(TimeoutError):
        said.append(await heard(systemd))
    go_on.set()
    assert await hanging
    systemd.settimeout(20)
    assert await heard(systemd) == "WATCHDOG=1"
    life.cancel()


async def test_threads_that_wait_but_go_on_are_alive() -> None:
    """For example for a name server, one after the other."""
    workers, go_on = Workers(1), threading.Event()
    begun = threading.Event(), threading.Event()
    first, second = (workers.run(lambda one=one: one.set() or go_on.wait(60)) for one in begun)
    assert await asyncio.to_thread(begun[0].wait, 20)
    assert workers.works()
    assert not workers.works()
    go_on.set()
    await first
    await second
    assert workers.works()


async def test_without_systemd_nothing_is_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("NOTIFY_SOCKET", "WATCHDOG_USEC"):
        monkeypatch.delenv(name, raising=False)
    ready = asyncio.Event()
    ready.set()
    await report_life(ready, lambda: True)


def test_the_reason_of_a_failure_is_one_line(
    systemd: socket.socket, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    notify_failure("it fails:\n  READY=1")
    assert systemd.recv(100) == b"STATUS=it fails: READY=1"
    monkeypatch.setenv("NOTIFY_SOCKET", "/nowhere/at/all")
    notify_failure("x")
    assert "systemd cannot be told" in caplog.text
