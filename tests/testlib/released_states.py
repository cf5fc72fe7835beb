"""The recorded state files of released versions."""

import sqlite3
from contextlib import closing
from pathlib import Path

_RECORDINGS = Path(__file__).parents[1] / "data" / "released"
VERSIONS = sorted(path.stem.removeprefix("state-") for path in _RECORDINGS.glob("state-*.sql"))


def write_state(version: str, directory: Path) -> Path:
    """Create the state file that this version wrote. Returns its path."""
    path = directory / "tulle.db"
    with closing(sqlite3.connect(path)) as database:
        database.executescript((_RECORDINGS / f"state-{version}.sql").read_text())
    return path
