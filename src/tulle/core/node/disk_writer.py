"""Writes the state file in a thread, so that a slow disk does not block the daemon."""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from tulle.errors import StorageError
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.threads import Workers
from tulle.host.state.store import Change, Store
from tulle.node.write_ahead import Written
from tulle.problems import Code, Problem

log = logging.getLogger(__name__)

CHECK_INTERVAL = 5.0
"""Seconds between two runs of ``DiskWriter._check_files``."""
SLOW_WRITE = 0.5
"""A write is slow if it takes at least this many seconds."""
SLOW_WRITES = 3
"""``status`` reports a slow disk after this many consecutive slow writes."""
SLOW_FOR = 60.0
"""Seconds after the last write at which that report ends."""


class DiskWriter:
    """Writes batches of records in the order of the calls.

    ``write`` reports its result to a callback, as the node needs, and then calls the ``listeners``.
    Coroutines can await ``commit`` instead, which notifies neither the ``listeners`` nor ``next``.
    """

    def __init__(self, store: Store) -> None:
        self.store = store
        self._thread = Workers(1)
        self._written = asyncio.Event()  # set and replaced after each batch; see ``next``
        self.problem = ""
        """Why the state cannot be written now; "" if it can."""
        self._durations: tuple[float, ...] = ()  # of the last writes; the thread replaces the tuple
        self._written_at = 0.0
        self.listeners: list[Callable[[], None]] = []
        self.check = Check("the state directory", self._check_files, CHECK_INTERVAL)

    def write(self, records: Sequence[Change], written: Written) -> None:
        """Write a batch in the background, and then call ``written`` with its error, or with None."""
        writing = self._thread.run(partial(self._commit, records))

        def finished(done: asyncio.Future[None]) -> None:
            written(_error_of(done))
            self._written.set()
            self._written = asyncio.Event()
            for listener in self.listeners:
                listener()

        writing.add_done_callback(finished)

    async def commit(self, changes: Iterable[Change]) -> None:
        """Write these records, and return when they are on the disk. Raises StorageError."""
        await self._thread.run(partial(self._commit, list(changes)))

    def _commit(self, changes: Sequence[Change]) -> None:
        began = time.monotonic()
        self.store.commit(changes)
        self._written_at = time.monotonic()
        self._durations = (*self._durations, self._written_at - began)[-SLOW_WRITES:]

    def slow_disk(self) -> list[Problem]:
        """A problem if the last writes were slow."""
        slow = [seconds for seconds in self._durations if seconds >= SLOW_WRITE]
        if len(slow) < SLOW_WRITES or time.monotonic() > self._written_at + SLOW_FOR:
            return []
        directory = self.store.path.parent
        facts = f"each write to {directory} takes at least {min(slow):.1f} s, so containers start slowly"
        return [Problem(Code.DISK_SLOW, facts, "reduce the load on that disk, or use a faster one")]

    async def check_room(self) -> None:
        """Raise StorageError unless the disk has room for a long series of commits."""
        await self._thread.run(self.store.check_room)

    async def _check_files(self) -> None:
        """Find out whether the state file was deleted or made read-only, or the disk is full."""
        try:
            repairs = await self._thread.run(self.store.check_files)  # restores deleted or replaced files
            for message in repairs:
                log.error("%s", message)
            await self._thread.run(self.store.check_free_space)
        except StorageError as error:
            if str(error) != self.problem:
                log.error("%s", error)
            self.problem = str(error)
        else:
            self.problem = ""

    async def next(self) -> None:
        """Wait until the next batch of ``write`` is finished."""
        await self._written.wait()

    def close(self) -> None:
        self._thread.close()


def _error_of(done: asyncio.Future[None]) -> StorageError | None:
    if done.cancelled():
        return StorageError("the daemon is ending")
    error = done.exception()
    if error is None or isinstance(error, StorageError):
        return error
    return StorageError(f"the state could not be written: {error!r}")
