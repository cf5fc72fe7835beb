"""Writes the state file in a thread, so that a slow disk does not block the daemon."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from tulle.errors import StorageError
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.threads import Workers
from tulle.host.state.store import Change, Store
from tulle.node.write_ahead import Written

log = logging.getLogger(__name__)

CHECK_INTERVAL = 5.0


class DiskWriter:
    """Writes batches of records in the order of the calls. The ``listeners`` are called after each batch."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self._thread = Workers(1)
        self._written = asyncio.Event()
        self.problem = ""
        """Why the state cannot be written now; "" if it can."""
        self.listeners: list[Callable[[], None]] = []
        self.check = Check("the state directory", self._check_files, CHECK_INTERVAL)

    def write(self, records: Sequence[Change], written: Written) -> None:
        """Write a batch in the background, and then call ``written`` with its error, or with None."""
        writing = self._thread.run(partial(self.store.commit, records))

        def finished(done: asyncio.Future[None]) -> None:
            written(_error_of(done))
            self._written.set()
            self._written = asyncio.Event()
            for listener in self.listeners:
                listener()

        writing.add_done_callback(finished)

    async def commit(self, changes: Iterable[Change]) -> None:
        """Write these records, and return when they are on the disk. Raises StorageError."""
        await self._thread.run(partial(self.store.commit, list(changes)))

    async def check_room(self) -> None:
        """Raise StorageError unless the disk has room for a long series of commits."""
        await self._thread.run(self.store.check_room)

    async def _check_files(self) -> None:
        """Find out whether the state file was deleted or made read-only, or the disk is full."""
        try:
            for repaired in await self._thread.run(self.store.check_files):
                log.error("%s", repaired)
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


def _error_of(done: "asyncio.Future[None]") -> StorageError | None:
    if done.cancelled():
        return StorageError("the daemon is ending")
    error = done.exception()
    if error is None or isinstance(error, StorageError):
        return error
    return StorageError(f"the state could not be written: {error!r}")
