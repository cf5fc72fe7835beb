"""Saves records to disk before anything that depends on them is sent. For example, an allocated address is
revealed only when it is saved, so that a crash cannot make this host allocate it twice.

A record stays queued until a write with its latest value has succeeded. Meanwhile the allocator's responses
wait here, and messages to other hosts wait in IPAM or the nameserver. One write runs at a time. The node
continues during it, and the next write has all records that have accumulated.

If a write fails, the waiting responses become errors. All queued records are written again with the next new
record, or after a second.

*Staged* settings are the exception. They are a user's changes that apply only once they are on disk
(``resources.channel``). They get one attempt, because the user's command reports the failure.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from ipaddress import IPv4Interface

from tulle.errors import StorageError, UserError
from tulle.events import Log, Save
from tulle.instant import Instant
from tulle.ipam.allocator import Allocator
from tulle.ipam.allocator_events import Done, Failed
from tulle.names.nameserver import Nameserver
from tulle.resources.channel import SettingsChannel

Commit = Callable[[Sequence[Save]], None]
"""Writes records so that they survive a crash, all or none. Raises StorageError."""

Written = Callable[[StorageError | None], None]
Write = Callable[[Sequence[Save], Written], None]
"""Starts to write records like ``Commit``, and calls ``Written`` once with the error or None.

That call may come before or after ``Write`` returns. If it comes after, call ``Node.collect`` again.
"""

RETRY_SECONDS = 1.0
"""Seconds until a failed write is repeated, unless there are new records to write."""


def synchronous(commit: Commit) -> Write:
    """Make a ``Write`` that finishes before it returns."""

    def write(records: Sequence[Save], written: Written) -> None:
        try:
            commit(records)
        except StorageError as error:
            written(error)
        else:
            written(None)

    return write


class WriteAhead:
    """Saves the records of ``ipam``, ``names`` and ``settings``, and the records passed to ``keep``."""

    def __init__(
        self,
        write: Write,
        ipam: Allocator | None = None,
        names: Nameserver | None = None,
        settings: SettingsChannel | None = None,
    ) -> None:
        self._write, self._ipam, self._names = write, ipam, names
        self._settings = settings or SettingsChannel()
        self._settings.waits_for_disk = True  # so that it stages a user's changes
        # What waits for the disk:
        self._unsaved: dict[tuple[str, str], Save] = {}  # by kind and key, including those being written
        self._answers: list[Done] = []  # the allocator's responses, which may depend on unsaved records
        self._has_new = False  # a record or response is newer than the last write, so skip the retry's pause
        self._events: list[Done | Failed | Log] = []  # released responses and log lines, for ``save``
        # The writes:
        self._is_writing = False
        self._writes = 0  # how many have begun
        self.error: StorageError | None = None  # of the last write
        self.retry_at = math.inf  # when to repeat a failed write
        self._now = 0.0  # the monotonic time of the last ``save``

    @property
    def turn(self) -> int | None:
        """The number of the write in progress, or None. To wait for that write, wait until this changes."""
        return self._writes if self._is_writing else None

    def is_saved(self, kind: str, key: str | None = None) -> bool:
        """Whether a record that was passed to ``keep`` is on disk. Without a key: all of this kind."""
        return not any(its_kind == kind and key in (None, its_key) for its_kind, its_key in self._unsaved)

    def keep(self, record: Save) -> None:
        """Save this record at the next opportunity."""
        self._unsaved[record.kind, record.key] = record
        self._has_new = True

    def save(self, now: Instant) -> list[Done | Failed | Log]:
        """Save what is new. Returns log lines, and the allocator's responses that may be released now."""
        self._now = now.mono
        # Collect nothing during a write. Then a successful write has all records that the responses in
        # ``_answers`` depend on, and ``_all_saved`` may release them all.
        if not self._is_writing:
            self._collect()
            staged = self._settings.staged_records()
            if not self._unsaved and not staged:
                self._all_saved()
            elif staged or self._has_new or now.mono >= self.retry_at:
                self._start_write(staged)
        events, self._events = self._events, []
        return events

    def _collect(self) -> None:
        """Take the events of IPAM and the nameserver. Only errors and log lines do not wait for the disk."""
        for part in (self._ipam, self._names):
            for event in part.collect() if part is not None else ():
                match event:
                    case Save():
                        self.keep(event)
                    case Done():
                        self._answers.append(event)
                        self._has_new = True
                    case _:
                        self._events.append(event)

    def _start_write(self, staged: list[Save]) -> None:
        self._is_writing, self._has_new, self.retry_at = True, False, math.inf
        self._writes += 1
        batch = dict(self._unsaved)
        self._write([*batch.values(), *staged], partial(self._write_ended, batch))

    def _write_ended(self, batch: dict[tuple[str, str], Save], error: StorageError | None) -> None:
        self._is_writing = False
        self._settings.written(error)  # applies this write's staged settings; an error drops all staged ones
        if error is not None:
            self._write_failed(error)
            return
        if self.error is not None:
            self._events.append(Log("info", "the state can be written to disk again"))
        self.error, self.retry_at = None, math.inf
        for key, record in batch.items():
            if self._unsaved.get(key) is record:  # otherwise it has changed again during the write
                del self._unsaved[key]
        self._all_saved()

    def _write_failed(self, error: StorageError) -> None:
        if not self._unsaved and self.error is None:
            return  # only staged settings have failed: their command reports that, and they get no retry
        if self.error is None:
            self._events.append(Log("error", str(error)))
        self.error, self.retry_at = error, self._now + RETRY_SECONDS
        self._events += [Failed(done.ticket, _refusal(done.result, error)) for done in self._answers]
        self._answers.clear()

    def _all_saved(self) -> None:
        """Everything that was collected from the parts is on disk, so responses and messages may leave."""
        self._events += self._answers
        self._answers.clear()
        for part in (self._ipam, self._names):
            if part is not None:
                part.written()


def _refusal(result: object, reason: StorageError) -> UserError:
    """The error that replaces the allocator's ``result``, which could not be saved."""
    if isinstance(result, IPv4Interface):
        text = (
            f"the address could not be written to disk ({reason}), so it was not allocated; make room on the"
            " disk of the state directory or repair it, then try again"
        )
    else:
        text = (
            f"a change of address ownership could not be written to disk, so it was not sent to other hosts:"
            f" {reason}. This is repeated until the disk can be written, or the daemon stops"
        )
    return UserError(text, 507)
