"""Detects that a previous daemon used another password.

The kernel's tunnels carry frames even without a daemon, but must not continue when the host changes clusters.
So each daemon puts a *mark* on the VXLAN device: a slow, salted hash of the password. The next daemon
compares that mark with its own.

Every user can read the mark, but it is never on disk. The salt is only on disk, where only root can read it.
Neither reveals anything about the password without the other.
"""

import random
from collections.abc import Iterable
from hashlib import pbkdf2_hmac

from tulle.host.state.store import Record
from tulle.node.records import saved_values

_KIND, _KEY = "daemon", "salt"
_SALT_SIZE = 32
_ROUNDS = 200_000
"""The iterations of PBKDF2, which take a tenth of a second."""


def saved_salt(records: Iterable[tuple[str, str, bytes]]) -> bytes | None:
    """The saved salt; None if there is no valid one."""
    return next((salt for salt in saved_values(records, _KIND, _KEY) if len(salt) == _SALT_SIZE), None)


def new_salt(rng: random.Random) -> bytes:
    return rng.randbytes(_SALT_SIZE)


def salt_record(salt: bytes) -> Record:
    return Record(_KIND, _KEY, salt)


def password_mark(password: str, salt: bytes) -> str:
    return pbkdf2_hmac("sha256", password.encode(), salt, _ROUNDS, 16).hex()
