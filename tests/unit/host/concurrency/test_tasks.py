"""A group of background tasks: counting, cancellation and errors."""

import asyncio
import gc

import pytest

from tulle.errors import UserError
from tulle.host.concurrency.tasks import Tasks, uncancelled


async def test_a_finished_task_is_no_longer_counted() -> None:
    """Also at the very moment of its end: who asks then whether somebody is at work may rely on it."""
    tasks = Tasks()
    seen: list[int] = []

    async def nothing() -> None:
        pass

    async def count() -> None:
        seen.append(len(tasks))

    tasks.spawn(nothing())
    assert len(tasks) == 1
    await asyncio.create_task(count())
    assert seen == [0]


async def test_running_tasks_are_cancelled() -> None:
    tasks = Tasks()
    task = tasks.spawn(asyncio.sleep(3600))
    await tasks.stop()
    assert task.cancelled()
    assert len(tasks) == 0


async def test_an_error_of_a_task_is_one_line_in_the_log(caplog: pytest.LogCaptureFixture) -> None:
    async def fail() -> None:
        raise OSError(24, "Too many open files")

    tasks = Tasks()
    tasks.spawn(fail())
    await tasks.finish()
    await asyncio.sleep(0)
    assert [record.getMessage().count("Too many open files") for record in caplog.records] == [1]
    assert not caplog.records[0].exc_info


async def test_a_cancelled_caller_continues_only_when_its_work_is_complete() -> None:
    may_end, complete = asyncio.Event(), []

    async def work() -> None:
        await may_end.wait()
        complete.append(True)

    caller = asyncio.ensure_future(uncancelled(work()))
    await asyncio.sleep(0)
    caller.cancel()
    await asyncio.sleep(0)
    assert not caller.done()
    may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await caller
    assert complete


async def test_a_failure_after_the_caller_was_cancelled_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    may_end = asyncio.Event()

    async def work() -> None:
        await may_end.wait()
        raise UserError("netns:web does not exist")

    caller = asyncio.ensure_future(uncancelled(work()))
    await asyncio.sleep(0)
    caller.cancel()
    may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await caller
    del caller
    gc.collect()
    assert [record.getMessage() for record in caplog.records] == [
        "a background task failed: netns:web does not exist"
    ]
