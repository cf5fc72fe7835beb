"""Files outside the state directory, so that losing that directory does not lower security. One file marks
that this host is in an encrypted cluster, and another has a copy of the allow rules.

The machine's regular daemon, with the default state directory or the service's, keeps these files in
/etc/tulle. Any other daemon has them beside its state directory: ``/srv/second.encrypted`` for
``/srv/second``.
"""

import contextlib
import os
import re
from collections.abc import Set
from hashlib import blake2b
from pathlib import Path

from tulle.environment_file import assignments
from tulle.host.state.atomic_files import write_private

DIRECTORY = Path("/etc/tulle")
ENCRYPTED = "encrypted"
"""The file whose existence says that this host belongs to an encrypted cluster. It also lists the digests of
replaced passwords. ``cluster leave`` removes it.
"""
POLICIES = "policies.json"
"""A copy of the allow rules that ``policy add`` has set. It outlasts ``cluster leave``."""

_DEFAULT_STATE_DIR = "/var/lib/tulle"
_SETTINGS = Path("/etc/default/tulle")
_EXPLANATION = (
    "# This host belongs to an encrypted cluster, so tulle does not start without credentials.\n"
    "# `tulle cluster leave` removes this file.\n"
)
_REPLACED = "replaced-password"


def path_of(state_dir: str, name: str) -> Path:
    """Where the daemon with this state directory has the file ``name``."""
    if state_dir == _DEFAULT_STATE_DIR or _is_of_service(state_dir):
        return DIRECTORY / name
    return Path(f"{state_dir}.{name}")


def _is_of_service(state_dir: str) -> bool:
    """Whether /etc/default/tulle gives the service this state directory.

    The service's files are in /etc/tulle even then, because files beside the directory could be lost with the
    same disk.
    """
    try:
        settings = _SETTINGS.read_bytes()
    except FileNotFoundError, PermissionError:  # only root runs a daemon
        return False
    # Match TULLE_STATE_DIR=PATH, or --state-dir PATH among the options. After the path and any slashes, the
    # word must end, so that /srv/a does not match /srv/ab.
    setting = re.compile(rf"""state[-_]dir[=\s"']+{re.escape(state_dir)}/*(?![^\s"'])""", re.IGNORECASE)
    lines = (b"%s=%s" % (assignment.name, assignment.value) for assignment in assignments(settings))
    return any(setting.search(os.fsdecode(line)) for line in lines)


def read(path: Path) -> bytes:
    """The content; empty if there is no such file. Raises OSError."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""


def write(path: Path, content: bytes) -> None:
    """Give the file this content, unless it has it. Empty content removes the file. Raises OSError."""
    if not content:
        remove(path)
    elif read(path) != content:
        path.parent.mkdir(mode=0o755, exist_ok=True)
        write_private(path, content)


def forget_encryption(state_dir: str) -> None:
    """Remove the mark that this host is in an encrypted cluster. Raises OSError."""
    remove(path_of(state_dir, ENCRYPTED))


def remove(path: Path) -> None:
    """Remove a file, and /etc/tulle if it was the last file there. Raises OSError."""
    if not os.path.lexists(path):  # on a read-only file system, even unlinking a missing file fails
        return
    path.unlink()
    if path.parent == DIRECTORY:
        with contextlib.suppress(OSError):  # the directory is not empty, for example with a user's own files
            DIRECTORY.rmdir()


def is_encrypted(state_dir: str) -> bool:
    """Whether this host is recorded as a host of an encrypted cluster."""
    return os.path.lexists(path_of(state_dir, ENCRYPTED))


def record_encryption(state_dir: str, replaced: Set[str] = frozenset()) -> None:
    """Write the mark that this host is in an encrypted cluster.

    ``replaced``: the ``digest`` of each password that this host must not use again. Raises OSError.
    """
    lines = "".join(f"{_REPLACED} {password}\n" for password in sorted(replaced))
    write(path_of(state_dir, ENCRYPTED), (_EXPLANATION + lines).encode())


def replaced_passwords(state_dir: str) -> set[str]:
    """The digests of the passwords that this host must not use again. Raises OSError."""
    text = read(path_of(state_dir, ENCRYPTED)).decode(errors="replace")
    return set(re.findall(rf"^{_REPLACED} ([0-9a-f]+)", text, re.MULTILINE))


def digest(password: bytes) -> str:
    """The hash under which a replaced password is recorded. A fast hash suffices: only root can read the
    file, and the password is no longer valid.
    """
    return blake2b(password, digest_size=16, person=b"tulle replaced").hexdigest()
