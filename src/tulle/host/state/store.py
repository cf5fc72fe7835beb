"""The state file: an SQLite table of records that survive a crash.

A commit is one transaction, which is on the disk when the call returns (write-ahead log,
``synchronous=FULL``). So an address that is handed out after a commit is never handed out again after a power
failure. A lock file prevents two daemons from using the same state.

``Store`` also handles three kinds of trouble:

- The file is damaged. It is renamed, never overwritten, and the daemon starts without it. ``notes`` reports
  that, and also an empty file.
- The files are deleted or replaced while they are open, so that later writes would be lost. All records are
  also kept in memory, and the files are written again from there.
- The disk is full when the daemon starts. The database is then opened in SQLite's *exclusive* mode, which
  needs no index file (``-shm``), but keeps other processes out. The daemon can start, because committing an
  unchanged record writes nothing.
"""

import contextlib
import errno
import fcntl
import logging
import os
import shutil
import sqlite3
import tempfile
import threading
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple, Protocol

from tulle.errors import StorageError, UserError, shortage
from tulle.host.state.atomic_files import sync_directory
from tulle.host.system.paths import path_exists

log = logging.getLogger(__name__)

STATE_FILE = "tulle.db"
FORMAT = 1
_APPLICATION_ID = 0x74756C65  # "tule", in the header of the file
_SUFFIXES = ("", "-wal", "-shm")
_LOCK = "lock"
_PID_DIGITS = 10
"""The process id in the lock file is padded to this width, so that a new daemon needs no further space."""
_ROOM = 1 << 20
"""Bytes that must be free before an operation that must not be interrupted by a full disk."""
_ROOM_FOR_INDEX = 1 << 16
"""Bytes that must be free for SQLite's index file, before the exclusive mode ends."""


class Record(NamedTuple):
    """A stored value. ``kind`` identifies the part of the program, ``key`` the value within it."""

    kind: str
    key: str
    value: bytes


class Change(Protocol):
    """A record to write, or to delete where ``value`` is None."""

    @property
    def kind(self) -> str: ...
    @property
    def key(self) -> str: ...
    @property
    def value(self) -> bytes | None: ...


class _Unreadable(Exception):
    """The file is damaged, or was not written by tulle."""


class Store:
    """The open state file, with the lock of its directory. Several threads may use it, one at a time."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        """Open or create the file at ``path``, and its directory (mode 0700) where missing.

        Raises UserError if another daemon has it open or a newer version wrote it, StorageError if it
        cannot be opened or created.
        """
        self.path = Path(path)
        self.notes: list[str] = []  # for ``status``
        self._thread_lock = threading.Lock()
        self.lost = False
        """Whether the saved state could not be read, so that the daemon starts without it."""
        try:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._lock_file = _lock_directory(self.path.parent)
        except OSError as error:
            raise StorageError(f"{self.path.parent} cannot be used for state: {error.strerror}") from error
        self._known: dict[tuple[str, str], bytes] = {}
        """All committed records, by kind and key. With this copy, ``commit`` skips unchanged records, and
        ``_restore_files`` writes the files again."""
        self._is_new = not os.path.lexists(self.path)  # whether this object creates the file
        try:
            self._connection, self._is_exclusive = self._open()
            self._known = {(kind, key): value for kind, key, value in self.load()}
        except BaseException:
            self._release()
            raise
        self._file_ids = self._identify_files()
        """The result of ``_identify_files`` when the files were opened; () while they await restoring. If
        ``_identify_files`` returns something else later, they were deleted or replaced."""
        self._repairs: list[str] = []
        """The messages for the next ``check_files``."""

    def load(self) -> list[Record]:
        """Every record, ordered by kind and key."""
        try:
            return read_records(self._connection)
        except sqlite3.Error as error:
            raise StorageError(f"{self.path} could not be read: {error}") from error

    def commit(self, changes: Iterable[Change]) -> None:
        """Write all changes or none of them; they are on the disk when this returns.

        After a StorageError, the call may be retried. Normally nothing was written then. The exception is
        that the files were deleted during the write, and could not be restored: the changes are then in
        memory, and reach the disk when the files are restored.
        """
        wanted = {(change.kind, change.key): change.value for change in changes}  # the last change wins
        with self._thread_lock:
            writes = [
                (kind, key, value)
                for (kind, key), value in wanted.items()
                if self._known.get((kind, key)) != value
            ]
            if not writes:
                return
            self._restore_files()
            try:
                self._write_all(writes)
            except (sqlite3.Error, MemoryError) as error:
                self._roll_back()
                raise StorageError(self._explain(error)) from error
            for kind, key, value in writes:
                if value is None:
                    self._known.pop((kind, key), None)
                else:
                    self._known[kind, key] = value
            self._restore_files()  # again, in case they were deleted during the write

    def check_files(self) -> list[str]:
        """Restore deleted or replaced files. Returns a message for each such repair since the last call.

        Raises StorageError if they cannot be written.
        """
        with self._thread_lock:
            if self._is_exclusive:
                self._end_exclusive()
            self._restore_files()
            repairs, self._repairs = self._repairs, []
        if not os.access(self.path, os.W_OK):
            raise StorageError(self._explain(OSError("read-only file system")))
        return repairs

    def _end_exclusive(self) -> None:
        """Open the file in the normal way again, if the disk has space now. Raises StorageError."""
        self.check_room(_ROOM_FOR_INDEX)
        self._connection.close()
        self._connection, self._is_exclusive = self._open()
        self._file_ids = self._identify_files()

    def _restore_files(self) -> None:
        """Write the files again from memory, if they were deleted or replaced. Raises StorageError."""
        if self._is_exclusive:  # there is no -shm file then, so the files would always seem incomplete
            return
        if self._identify_files() == self._file_ids:
            return
        self._file_ids = ()  # matches no files, so after an error, the next call tries again
        try:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not _is_open(self._lock_file, self.path.parent / _LOCK):  # the lock file is gone too
                lock = _lock_directory(self.path.parent)
                os.close(self._lock_file)
                self._lock_file = lock
            aside = _move_aside(self.path) if path_exists(self.path) else None
            self._connection.close()  # before the new files exist: closing deletes -wal and -shm by name
            self._write_new()
            self._connection = _connect(self.path)
        except (sqlite3.Error, OSError) as error:
            raise StorageError(self._explain(error)) from error
        except UserError as error:
            raise StorageError(str(error)) from error
        self._file_ids = self._identify_files()
        renamed = f"; the other file was renamed to {aside}" if aside is not None else ""
        self._repairs.append(
            f"{self.path} was deleted or replaced by somebody; it was written again, with everything{renamed}"
        )

    def _write_new(self) -> None:
        """Write a new file with all records, and move it into place in one step."""
        new = self.path.with_name(f"{self.path.name}.new")
        for suffix in _SUFFIXES:
            new.with_name(new.name + suffix).unlink(missing_ok=True)
        self._connection = _connect(new)
        self._write_all([(kind, key, value) for (kind, key), value in self._known.items()])
        self._connection.close()  # closing merges the write-ahead log into the file
        new.replace(self.path)

    def _identify_files(self) -> tuple[int, ...]:
        """A value that changes when a file is replaced, or when the database is truncated to nothing.

        It has the inode and device of each file, and whether the database has content. It is (0,) if a file
        is missing.
        """
        numbers = []
        for path in (str(self.path.parent / _LOCK), *(f"{self.path}{suffix}" for suffix in _SUFFIXES)):
            try:
                found = os.stat(path)
            except FileNotFoundError:
                return (0,)
            except OSError as error:
                raise StorageError(self._explain(error)) from error
            numbers += [found.st_ino, found.st_dev]
        return (*numbers, int(os.path.getsize(self.path) > 0))

    def check_room(self, size: int = _ROOM) -> None:
        """Raise StorageError unless ``size`` bytes can be allocated.

        The default is enough for many commits.
        """
        try:
            with tempfile.TemporaryFile(dir=self.path.parent) as trial:
                os.posix_fallocate(trial.fileno(), 0, size)
        except OSError as error:
            raise StorageError(self._explain(error)) from error

    def check_free_space(self) -> None:
        """A cheaper ``check_room``, which tries the allocation only if the disk reports too little free
        space.

        That report alone is not enough, because root may still use the disk's reserved blocks.
        """
        try:
            free = shutil.disk_usage(self.path.parent).free
        except OSError as error:
            raise StorageError(self._explain(error)) from error
        if free < _ROOM:
            self.check_room()

    def close(self) -> None:
        """Close the file and release the lock. May be called twice."""
        if self._lock_file >= 0:
            self._connection.close()
            self._release()

    def _release(self) -> None:
        """Release the lock. If this object has created the file and stored no record, remove the file.

        The next start would mistake such an empty file for a damaged one.
        """
        try:
            if self._is_new and not self._known:
                for suffix in _SUFFIXES:
                    if os.path.lexists(part := f"{self.path}{suffix}"):
                        os.unlink(part)
        except OSError as error:
            log.warning("the empty state file could not be removed: %s", error)
        finally:
            os.close(self._lock_file)
            self._lock_file = -1

    def _write_all(self, writes: Iterable[tuple[str, str, bytes | None]]) -> None:
        """Write all changes in one transaction.

        Raises sqlite3.Error, MemoryError; call ``_roll_back`` then.
        """
        if self._connection.in_transaction:  # the last one could not be rolled back
            self._connection.execute("ROLLBACK")
        self._connection.execute("BEGIN IMMEDIATE")
        for kind, key, value in writes:
            self._write(kind, key, value)
        self._connection.execute("COMMIT")

    def _write(self, kind: str, key: str, value: bytes | None) -> None:
        if value is None:
            self._connection.execute("DELETE FROM records WHERE kind = ? AND key = ?", (kind, key))
        else:
            self._connection.execute("INSERT OR REPLACE INTO records VALUES (?, ?, ?)", (kind, key, value))

    def _roll_back(self) -> None:
        with contextlib.suppress(sqlite3.Error, MemoryError):  # it may be closed, or its file damaged
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")

    def _open(self) -> tuple[sqlite3.Connection, bool]:
        """The connection, and whether it is exclusive, because the disk is full. Raises StorageError.

        It first opens the file normally, or a new file if the old one is damaged. If that fails because the
        disk is full, it opens the existing file in exclusive mode.
        """
        try:
            if path_exists(self.path) and self.path.stat().st_size == 0:
                self.notes.append(f"{self.path} is empty, so this daemon starts without its saved state")
                self.lost = True
            try:
                return _connect(self.path), False
            except _Unreadable as error:
                aside = _move_aside(self.path)
                self.notes.append(
                    f"{self.path} could not be read ({error}); it was moved to {aside} and this daemon starts"
                    " without its saved state"
                )
                self.lost = True
                return _connect(self.path), False
        except (sqlite3.Error, OSError) as error:
            may_open_exclusively = _is_full(error) and path_exists(self.path) and self.path.stat().st_size > 0
            if not may_open_exclusively:
                raise StorageError(self._explain(error)) from error
            log.error("%s", self._explain(error))
        try:  # the disk is full, but the file has content
            return _connect(self.path, exclusive=True), True
        except (_Unreadable, sqlite3.Error, OSError) as error:
            raise StorageError(self._explain(error)) from error

    def _explain(self, error: Exception) -> str:
        """The message for a failed write, with a remedy that fits the error."""
        text = str(error)
        if isinstance(error, MemoryError):
            cause = shortage(error)
        elif _is_full(error):
            cause = f"the disk is full; free some space there (df {self.path.parent})"
        elif "readonly" in text or "read-only" in text.lower():
            cause = "the file system is read-only; make it writable, or use another --state-dir"
        else:
            cause = f"{text}; check the disk and the kernel log"
        return f"{self.path} could not be written: {cause}"


def why_unusable(path: Path) -> str:
    """Why this file cannot be used as a host's state; "" if it can. Unlike ``Store``, it changes nothing.

    Raises sqlite3.Error if that is unknown, for example because the disk is full.
    """
    with contextlib.closing(connect_existing(path)) as connection:
        try:
            if _pragma(connection, "schema_version") == 0:
                return "it is empty"
            _check_content(connection)
            if _pragma(connection, "user_version") != FORMAT:
                return ""  # ``Store`` refuses a newer format, with the right remedy
            return "" if connection.execute("SELECT 1 FROM records").fetchone() else "it is empty"
        except _Unreadable as error:
            return str(error)
        except sqlite3.DatabaseError as error:
            if not _is_damage(error):
                raise
            return str(error)


def read_records(connection: sqlite3.Connection) -> list[Record]:
    """Every record, ordered by kind and key. Raises sqlite3.Error."""
    rows = connection.execute(  # the cast is for values that were edited as text
        "SELECT kind, key, CAST(value AS BLOB) FROM records ORDER BY kind, key"
    )
    return [Record(*row) for row in rows]


def connect_existing(path: Path) -> sqlite3.Connection:
    """Open a database without creating it, even while a daemon uses it. Raises sqlite3.Error."""
    # Not read-only: such a connection would leave the -wal and -shm files behind.
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=rw", uri=True, isolation_level=None)


def _lock_directory(directory: Path) -> int:
    """Lock ``directory`` for this process, until the returned descriptor is closed."""
    lock = os.open(directory / _LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        owner = os.read(lock, 32).decode(errors="replace").strip() or "unknown"
        os.close(lock)
        raise UserError(
            f"another daemon (process {owner}) uses the state in {directory}; stop it, or give this one"
            " another --state-dir",
            409,
        ) from None
    with contextlib.suppress(OSError):  # the disk may be full, and only the message above needs the PID
        os.pwrite(lock, f"{os.getpid():<{_PID_DIGITS}}\n".encode(), 0)
    return lock


def _connect(path: Path, exclusive: bool = False) -> sqlite3.Connection:
    """Open or create the database, and check its format and integrity."""
    os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    try:
        if exclusive:
            connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        _prepare(connection, path)
    except BaseException as error:
        connection.close()
        if isinstance(error, sqlite3.DatabaseError) and _is_damage(error):
            raise _Unreadable(str(error)) from error
        raise
    sync_directory(path.parent)
    return connection


def _prepare(connection: sqlite3.Connection, path: Path) -> None:
    """Check an existing database, set its options, and create the table if it is missing."""
    if _pragma(connection, "schema_version") == 0:  # a new file
        connection.execute(f"PRAGMA application_id = {_APPLICATION_ID}")
    else:
        _check_content(connection)
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute("PRAGMA synchronous = FULL")
    version = _pragma(connection, "user_version")
    if version not in (0, FORMAT):  # 0: the table was not created yet
        raise UserError(
            f"{path} was written by a newer version (format {version}, this one knows {FORMAT}); upgrade, or"
            " use another --state-dir"
        )
    if version == FORMAT:
        return
    connection.execute("BEGIN IMMEDIATE")
    connection.execute(
        "CREATE TABLE IF NOT EXISTS records (kind TEXT NOT NULL, key TEXT NOT NULL, value BLOB NOT NULL,"
        " PRIMARY KEY (kind, key)) WITHOUT ROWID"
    )
    connection.execute(f"PRAGMA user_version = {FORMAT}")
    connection.execute("COMMIT")


def _check_content(connection: sqlite3.Connection) -> None:
    if _pragma(connection, "application_id") != _APPLICATION_ID:
        raise _Unreadable("it is a database of something else")
    if _pragma(connection, "quick_check") != "ok":
        raise _Unreadable("its pages are damaged")


def _pragma(connection: sqlite3.Connection, name: str) -> object:
    return connection.execute(f"PRAGMA {name}").fetchone()[0]


def _is_damage(error: sqlite3.DatabaseError) -> bool:
    primary_code = error.sqlite_errorcode & 0xFF  # the higher bits are details
    return primary_code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def _is_full(error: Exception) -> bool:
    if isinstance(error, sqlite3.Error):
        return getattr(error, "sqlite_errorcode", 0) in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_SHMSIZE)
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


def _move_aside(path: Path) -> Path:
    """Rename a database with its -wal and -shm files; returns the new name."""
    number = 1
    while path_exists(aside := path.with_name(f"{path.name}.corrupt-{number}")):
        number += 1
    for suffix in _SUFFIXES:
        part = path.with_name(path.name + suffix)
        if path_exists(part):
            part.rename(aside.with_name(aside.name + suffix))
    return aside


def _is_open(descriptor: int, path: Path) -> bool:
    """Whether this descriptor belongs to the file that has this name now."""
    try:
        return os.path.samestat(os.fstat(descriptor), os.stat(path))
    except FileNotFoundError:
        return False
