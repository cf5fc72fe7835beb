"""Runs asyncio tasks in the background, and logs the errors that no caller awaits."""

import asyncio
import logging
from collections.abc import Coroutine
from typing import Any

from tulle.errors import StorageError, UserError

log = logging.getLogger(__name__)


class Tasks:
    """The background tasks of one owner, which can await or cancel them together.

    Unlike in ``asyncio.TaskGroup``, an error in one task is only logged, and does not affect the others.
    """

    def __init__(self) -> None:
        self._running: set[asyncio.Task[None]] = set()

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._running.add(task)
        task.add_done_callback(self._finished)
        return task

    def __len__(self) -> int:
        return sum(not task.done() for task in self._running)

    async def finish(self, within: float | None = None) -> None:
        """Wait for all to end, but no longer than ``within`` seconds."""
        if self._running:
            await asyncio.wait(self._running, timeout=within)

    def cancel(self) -> None:
        for task in self._running:
            task.cancel()

    async def stop(self) -> None:
        """Cancel all, and wait for their end."""
        self.cancel()
        await self.finish()

    def _finished(self, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        log_failure(task)


def log_failure(task: asyncio.Future[Any]) -> None:
    """Log the error of a finished task that is not awaited."""
    if not task.cancelled() and (error := task.exception()) is not None:
        log_error("a background task failed", error)


async def uncancelled[Result](work: Coroutine[Any, Any, Result]) -> Result:
    """Await ``work``, and let it finish even if the caller is cancelled. The cancellation is raised
    afterwards.

    Use this for changes in the kernel: they cannot be interrupted, and can only be undone when complete.
    """
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        task.add_done_callback(log_failure)
        await asyncio.wait({task})
        raise


def log_error(what: str, error: BaseException) -> None:
    """Log an error of background work, with a traceback only if it is a bug."""
    if isinstance(error, OSError | StorageError | UserError):
        log.error("%s: %s", what, error)
    else:
        log.error("internal error: %s", what, exc_info=error)
