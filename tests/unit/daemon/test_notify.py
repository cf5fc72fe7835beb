"""What systemd hears from a daemon that starts, lives or hangs."""

import asyncio
import ctypes
import os
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

import pytest

from lab import wait_until
from tulle.daemon import notify
from tulle.daemon.notify import SlowLoop, notify_failure, report_life
from tulle.host.concurrency.threads import Workers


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
        assert said.startswith("WATCHDOG")


async def test_a_slow_start_and_a_slow_stop(systemd: socket.socket, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SlowLoop, "start", lambda _: None)  # on a busy machine, it reports at any time
    monkeypatch.setattr(notify, "EXTENSION", 0.4)
    monkeypatch.setenv("WATCHDOG_USEC", "400000")
    monkeypatch.setenv("WATCHDOG_PID", str(os.getpid()))
    ready = asyncio.Event()
    life = asyncio.create_task(report_life(ready, Workers(1).works))
    for _ in range(2):
        assert await heard(systemd) == "EXTEND_TIMEOUT_USEC=400000"
    ready.set()
    while (said := await heard(systemd)) != "WATCHDOG=1":
        assert said.startswith(("EXTEND", "WATCHDOG_USEC="))
    assert await heard(systemd) == "WATCHDOG=1"
    ready.clear()
    await asyncio.wait_for(_until_extended(systemd), 20)
    life.cancel()


async def test_a_daemon_whose_threads_hang_sends_no_watchdog_ping(
    systemd: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", "200000")
    monkeypatch.setattr(notify, "PATIENCE", 0.01)
    monkeypatch.setattr(notify, "_extend_on_slow_machine", lambda *_, **__: None)  # or a stall sends a report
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


async def test_busy_threads_get_more_time_than_the_event_loop(
    systemd: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", "100000")
    ready = asyncio.Event()
    ready.set()
    life = asyncio.create_task(report_life(ready, lambda: False))
    for _ in range(10):
        assert (await heard(systemd)).startswith("WATCHDOG")
    life.cancel()


async def test_a_slow_start_extends_the_watchdog(
    systemd: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", "50000")
    ready = asyncio.Event()
    life = asyncio.create_task(report_life(ready, lambda: True))
    for _ in range(20):
        await heard(systemd)
    ready.set()
    while not (said := await heard(systemd)).startswith("WATCHDOG_USEC="):
        pass
    assert int(said.partition("=")[2]) > 50000
    life.cancel()


@contextmanager
def late_loop() -> Iterator[None]:
    """The calling thread stands for an event loop that does not run."""
    slow_loop = SlowLoop(0.02)
    slow_loop.start()
    try:
        yield
    finally:
        slow_loop.stop()


def test_a_starved_loop_is_alive_until_it_has_used_too_much_cpu_time(
    systemd: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reports_while_spinning(cpu_time: float) -> int:
        until, count = time.thread_time() + cpu_time, 0
        while time.thread_time() < until:
            with suppress(BlockingIOError):
                count += systemd.recv(100) == b"WATCHDOG=1"
        return count

    systemd.setblocking(False)
    with late_loop():
        wait_until(lambda: reports_while_spinning(0.01), what="a report")
        monkeypatch.setattr(notify, "MAX_CPU_TIME", 0)
        wait_until(lambda: not reports_while_spinning(0.2), what="the reports end")


def test_a_loop_that_waits_for_the_disk_is_alive_unlike_a_blocked_one(
    systemd: socket.socket, tmp_path: Path
) -> None:
    def is_silent() -> bool:
        try:
            return not systemd.recv(100)
        except TimeoutError:
            return True

    systemd.settimeout(0.3)
    with late_loop(), ThreadPoolExecutor(1) as listener:
        # Receiving a report in this thread would use CPU time, and so cause the next report.
        listener.submit(wait_until, is_silent, what="no reports for a blocked loop").result()
        # The parent of vfork is in the state D until the child executes, and this child first opens a pipe.
        os.mkfifo(pipe := tmp_path / "pipe")
        with patch.object(notify, "MAX_CPU_TIME", 0), subprocess.Popen(["sh", "-c", f"sleep 1; : >{pipe}"]):
            opens_pipe = ctypes.create_string_buffer(256)
            libc, child = ctypes.CDLL(None), ctypes.c_int()
            libc.posix_spawn_file_actions_init(opens_pipe)
            libc.posix_spawn_file_actions_addopen(opens_pipe, 0, bytes(pipe), os.O_RDONLY, 0)
            arguments = (ctypes.c_char_p * 2)(b"true", None)
            assert libc.posix_spawn(ctypes.byref(child), b"/bin/true", opens_pipe, None, arguments, None) == 0
            os.waitpid(child.value, 0)
        assert systemd.recv(100) == b"WATCHDOG=1"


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
