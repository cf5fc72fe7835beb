"""The file with this host's key, in the state directory. Only root can read it.

The file holds the *seed* from which the key pair is derived. The state file has a copy of the seed, so the
key survives the loss of either file.
"""

from base64 import b64decode, b64encode
from binascii import Error
from collections.abc import Iterable, Sequence
from pathlib import Path
from random import Random

from tulle.errors import StorageError
from tulle.events import Save
from tulle.host.state.atomic_files import write_private
from tulle.host.state.store import Record
from tulle.membership.host_key import SEED_SIZE, HostKey

FILE = "host-key"

_PREFIX = b"tulle host key 1 "
_MAX_FILE_SIZE = 200
_RECORD = ("daemon", FILE)


def own_key(
    directory: Path, records: Iterable[tuple[str, str, bytes]], rng: Random
) -> tuple[HostKey, Sequence[Record], Sequence[str]]:
    """Read this host's key, or create it at the first start. A missing or damaged key file is written again.

    Returns the key, the records that the caller must save in the state file, and messages for the log. Raises
    StorageError if the file cannot be read or written.
    """
    path = directory / FILE
    saved = _saved_seed(records)
    try:
        data = _read(path)
        in_file = _parsed(data)
        notes = _notes(path, data, in_file, saved)
        seed = in_file or saved or rng.randbytes(SEED_SIZE)
        if in_file is None:
            write_private(path, _PREFIX + b64encode(seed) + b"\n")
    except OSError as error:
        raise StorageError(f"the key of this host, {path}, cannot be used: {error.strerror}") from error
    key = HostKey.from_seed(seed)
    return key, [] if seed == saved else [Record(*_RECORD, seed)], notes


def has_other_key(directory: Path, records: Iterable[tuple[str, str, bytes]]) -> bool:
    """Whether the key file and the copy in the state file are both valid, but differ."""
    saved = _saved_seed(records)
    try:
        seed = _parsed(_read(directory / FILE))
    except OSError:  # ``own_key`` reports it
        return False
    return saved is not None and seed is not None and seed != saved


def remove_key(directory: Path) -> Save:
    """Delete the file, and return the change that deletes the copy. Raises StorageError."""
    path = directory / FILE
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        raise StorageError(f"the key of this host, {path}, cannot be removed: {error.strerror}") from error
    return Save(*_RECORD, None)


def _saved_seed(records: Iterable[tuple[str, str, bytes]]) -> bytes | None:
    """The copy of the seed in the state file's records; None if it is missing or damaged."""
    copy = next((value for kind, key, value in records if (kind, key) == _RECORD), b"")
    return copy if len(copy) == SEED_SIZE else None


def _notes(path: Path, data: bytes | None, seed: bytes | None, saved: bytes | None) -> list[str]:
    """The warnings about a missing or damaged key file; none at the first start.

    ``data`` is the file's content, ``seed`` the seed in it, and ``saved`` the copy. Each is None if there is
    none.
    """
    if seed is not None or (data is None and saved is None):
        return []
    what = "is missing" if data is None else "is damaged"
    if saved is not None:
        return [f"the key of this host, {path}, {what}; it was restored from the copy in the state file"]
    return [
        f"the key of this host, {path}, {what}, and there is no copy, so this host has a new key; if other"
        " hosts refuse it, run `tulle host forget --key` with its name on one of them"
    ]


def _read(path: Path) -> bytes | None:
    try:
        with path.open("rb") as file:
            return file.read(_MAX_FILE_SIZE)
    except FileNotFoundError:
        return None


def _parsed(data: bytes | None) -> bytes | None:
    """The seed in the content of a key file; None if the file is missing or damaged."""
    if data is None or not data.startswith(_PREFIX):
        return None
    try:
        seed = b64decode(data[len(_PREFIX) :].strip(), validate=True)
    except Error:
        return None
    return seed if len(seed) == SEED_SIZE else None
