"""Reads the daemon's state file, whether or not the daemon runs."""

import sqlite3
from contextlib import closing
from pathlib import Path

from tulle.cli.session import Session
from tulle.host.state.store import STATE_FILE, Record, connect_existing, read_records


def stored_records(session: Session) -> list[Record]:
    """All records in the state file; empty if the file is missing or cannot be read."""
    try:
        with closing(connect_existing(Path(session.state_dir, STATE_FILE))) as connection:
            return read_records(connection)
    except sqlite3.Error:
        return []
