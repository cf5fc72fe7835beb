"""Without threads or memory a daemon does not start, or its calls fail; nothing waits for ever."""

import asyncio
import errno
import os
import socket
import time
from collections.abc import Callable
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from testlib.problem_codes import provoked
from testlib.stand_ins import async_returning, raising
from tulle.errors import shortage
from tulle.host.concurrency import failures, threads
from tulle.host.concurrency.threads import Workers, run_in_new_thread
from tulle.host.dns.container_probes import ContainerProbes
from tulle.host.sleeve.event_loop import DirectLoop
from tulle.networks.endpoints import Container
from tulle.problems import Code, Problem


def refuse(_run: Callable[[], None], _arguments: tuple[()]) -> int:
    raise RuntimeError("can't start new thread")


def die(_run: Callable[[], None], _arguments: tuple[()]) -> int:
    """Start a thread that ends at once, as without memory for its first function."""
    return 1


def test_threads_that_cannot_be_started_are_an_error_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    start, started = threads.start_new_thread, []

    def scarce(run: Callable[[], None], arguments: tuple[()]) -> int:
        if len(started) == 3:
            raise RuntimeError("can't start new thread")
        started.append(run)
        return start(run, arguments)

    monkeypatch.setattr(threads, "start_new_thread", scarce)
    with pytest.raises(OSError) as raised:
        Workers(5)
    assert raised.value.errno == errno.EAGAIN
    assert "TasksMax=" in (shortage(raised.value) or "")


def test_a_lack_of_threads_is_reported_while_it_lasts(monkeypatch: pytest.MonkeyPatch) -> None:
    async def problems() -> list[Problem]:
        probes._all_due = 0
        await probes._probe_due()
        return failures.problems()

    async def look() -> None:
        with monkeypatch.context() as scarce:
            scarce.setattr(threads, "start_new_thread", refuse)
            assert "TasksMax=" in provoked(Code.KERNEL_UNREADABLE, await problems())
        assert await problems() == []

    gone = Container("web", "", "/proc/0/ns/net")
    redirects = SimpleNamespace(endpoints=lambda: [Mock(container=gone)], restore=async_returning(None))
    probes = ContainerProbes(redirects, [], str)
    monkeypatch.setattr(failures, "_failures", {})
    asyncio.run(look())


async def test_results_and_errors_arrive() -> None:
    workers = Workers(2)
    assert await workers.run(lambda: 7) == 7
    with pytest.raises(ZeroDivisionError):
        await workers.run(lambda: 1 // 0)
    slow = workers.run(lambda: time.sleep(3) or "late")
    assert await slow == "late"  # longer than the interval of the checks
    finished = [workers.run(os.getpid) for _ in range(9)]
    workers.close()
    assert await asyncio.gather(*finished) == [os.getpid()] * 9
    assert await run_in_new_thread(lambda: 8) == 8


async def test_a_call_whose_thread_died_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threads, "start_new_thread", die)
    with pytest.raises(OSError) as raised:
        await run_in_new_thread(lambda: 1)
    assert "no free memory" in (shortage(raised.value) or "")


async def test_a_call_that_is_lost_in_a_worker_fails_and_the_worker_goes_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    workers = Workers(1)
    with monkeypatch.context() as scarce:
        scarce.setattr(threads._Call, "run", lambda _: [].pop())
        with pytest.raises(OSError, match="Cannot allocate memory"):
            await workers.run(lambda: 1)
    assert await workers.run(lambda: 2) == 2


async def test_a_result_waits_until_there_is_memory_for_it(monkeypatch: pytest.MonkeyPatch) -> None:
    workers, attempts = Workers(1), []
    loop = asyncio.get_running_loop()
    deliver = loop.call_soon_threadsafe

    def scarce(*arguments: object) -> object:
        attempts.append(1)
        if len(attempts) < 4:
            raise MemoryError
        return deliver(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(loop, "call_soon_threadsafe", scarce)
    assert await workers.run(lambda: 3) == 3
    assert len(attempts) == 4


def test_the_loop_of_the_daemon_uses_these_threads_for_all_blocking_calls() -> None:
    async def run() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, DirectLoop)
        loop.workers = Workers(1)
        assert await asyncio.to_thread(lambda: 4) == 4
        assert await loop.getaddrinfo("127.0.0.1", 80)
        assert loop._default_executor is None  # type: ignore[attr-defined]

    with asyncio.Runner(loop_factory=DirectLoop) as runner:
        runner.run(run())


@pytest.mark.parametrize("has_threads", [True, False])
def test_a_descriptor_is_closed_even_without_threads(
    monkeypatch: pytest.MonkeyPatch, has_threads: bool
) -> None:
    if not has_threads:
        monkeypatch.setattr(threads, "start_new_thread", raising(RuntimeError))
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.settimeout(60)
        for _ in range(2):  # the second time, the socket is closed already
            threads.close_in_background(ours.detach())
        assert theirs.recv(1) == b""
