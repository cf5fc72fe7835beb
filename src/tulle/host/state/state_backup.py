"""Copies the state file, even while a daemon writes to it."""

import os
import sqlite3
import tempfile
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path

from tulle.errors import UserError
from tulle.host.state.atomic_files import sync_directory
from tulle.host.state.store import Record, connect_existing, read_records, why_unusable


def write_backup(state_file: Path, target: Path, check: Callable[[Sequence[Record]], None]) -> None:
    """Write a consistent copy with the mode 0600, verify it, and then give it the name ``target``.

    ``check`` gets the records of the copy, and raises UserError to reject it. After a UserError, an earlier
    backup with that name is unchanged.
    """
    try:
        if reason := why_unusable(state_file):
            raise UserError(f"{state_file} cannot be used ({reason}); make the backup on another host")
    except sqlite3.Error as error:
        raise UserError(f"{state_file} cannot be read ({error}); see `tulle status`") from None
    try:
        with tempfile.TemporaryDirectory(dir=target.parent, prefix=".tulle-backup-") as directory:
            copy = Path(directory, state_file.name)
            copy.touch(mode=0o600)
            _copy(state_file, copy)
            check(_verified_records(copy))
            os.replace(copy, target)
        sync_directory(target.parent)
    except (OSError, sqlite3.Error) as error:
        reason = (getattr(error, "strerror", None) or str(error)).lower()
        raise UserError(f"{target} could not be written: {reason}") from None


def _copy(state_file: Path, copy: Path) -> None:
    with closing(connect_existing(state_file)) as source, closing(connect_existing(copy)) as destination:
        # Read something first: if the file is locked, a read times out, but ``backup`` would wait forever.
        source.execute("BEGIN")
        source.execute("SELECT count(*) FROM records").fetchone()
        source.backup(destination)
        destination.execute("PRAGMA journal_mode = DELETE")  # so that it can be read on a read-only disk


def _verified_records(copy: Path) -> list[Record]:
    if reason := why_unusable(copy):
        raise UserError(f"the copy is damaged ({reason}), so no backup was written; check the disk")
    with closing(connect_existing(copy)) as connection:
        return read_records(connection)
