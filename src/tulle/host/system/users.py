"""Looks up users by running the host's own tools, instead of with Python's ``pwd``.

tulle's package bundles libraries such as OpenSSL. A name service (NSS) module that needs the host's newer
versions of them cannot be loaded into this process, so ``pwd`` would not find that module's users.
"""

import subprocess
from typing import NamedTuple

from tulle.errors import UserError


class User(NamedTuple):
    name: str
    uid: int
    gid: int
    home: str
    groups: tuple[int, ...]


def find_user(name_or_uid: str) -> User:
    """The user with this name or uid, from ``getent`` and ``id``. Raises UserError."""
    try:
        name, _, uid, gid, _, home, _ = _output("getent", "passwd", "--", name_or_uid).split(":")
        groups = tuple(map(int, _output("id", "-G", "--", name).split()))
        return User(name, int(uid), int(gid), home, groups)
    except OSError, subprocess.CalledProcessError, ValueError:
        raise UserError(
            f"`getent passwd` does not find the user {name_or_uid!r}; log in as root to run this command"
        ) from None


def _output(*command: str) -> str:
    return subprocess.run(
        command, capture_output=True, text=True, errors="surrogateescape", check=True
    ).stdout
