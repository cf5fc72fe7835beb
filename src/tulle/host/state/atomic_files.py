"""Replaces files atomically, so that neither readers nor a power failure see a partial file."""

import os
import stat
import tempfile
from contextlib import suppress
from io import FileIO
from pathlib import Path

_PRIVATE = 0o600
_ACL, _LABEL = "system.posix_acl_access", "security.selinux"


def replace_file(path: Path, data: bytes, mode: int | None, *, sync: bool = True) -> None:
    """Create or replace the file. Raises OSError, and leaves the old file then.

    The group, ACL and SELinux label of the old file stay, because an administrator may have set them for its
    readers. If ``mode`` is None, the old file's mode and owner stay too, and a new file gets the mode 0600.

    Without ``sync``, it does not wait for the disk, and a power failure may leave an empty file.
    """
    # Hidden and with a random suffix, so that tools that scan the directory ignore it. Mode 0600 at first.
    handle, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}-")
    try:
        with os.fdopen(handle, "wb") as file:
            file.write(data)
            file.flush()
            _set_permissions(handle, path, mode)
            if sync:
                os.fsync(handle)
        os.replace(temporary, path)
    except BaseException:
        Path(temporary).unlink(missing_ok=True)
        raise
    if sync:
        sync_directory(path.parent)


def _set_permissions(handle: int, replaced: Path, mode: int | None) -> None:
    """Give the new file ``handle`` its mode, and what ``replace_file`` keeps of the file ``replaced``."""
    with suppress(FileNotFoundError):
        if stat.S_ISREG((old := replaced.lstat()).st_mode):
            # An unprivileged process, a user namespace or the file system may refuse each of these.
            with suppress(OSError):
                os.fchown(handle, old.st_uid if mode is None else -1, old.st_gid)
            for name in (_LABEL,) if mode == _PRIVATE else (_LABEL, _ACL):  # an ACL would expose a secret
                with suppress(OSError):
                    os.setxattr(handle, name, os.getxattr(replaced, name))
            mode = stat.S_IMODE(old.st_mode) if mode is None else mode
    os.fchmod(handle, _PRIVATE if mode is None else mode)


def overwrite_file(path: Path, data: bytes) -> None:
    """Change an existing file in place. A bind mount of the file would not see ``replace_file``'s new file.

    After an OSError, the old content is restored and the error is raised. The restoration works even on a
    full disk: the file is only truncated after a complete write, so it still has its old blocks.
    """
    with path.open("r+b", buffering=0) as file:
        old = file.readall()
        try:
            _set_content(file, data)
        except OSError:
            _set_content(file, old)
            raise


def _set_content(file: FileIO, data: bytes) -> None:
    file.seek(0)
    while file.tell() < len(data):
        file.write(data[file.tell() :])
    file.truncate()


def sync_directory(directory: Path) -> None:
    """Make the creation, renaming and removal of its files durable. Raises OSError."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def write_private(path: Path, data: bytes) -> None:
    """Like ``replace_file``, for a secret, which only its owner can read.

    A file that already has this content and mode is not written again, so this also succeeds on a full disk.
    """
    if not _is_private_copy(path, data):
        replace_file(path, data, _PRIVATE)


def _is_private_copy(path: Path, data: bytes) -> bool:
    try:
        status = path.lstat()
    except FileNotFoundError:
        return False
    is_private = status.st_mode == stat.S_IFREG | _PRIVATE and status.st_uid == os.geteuid()
    return is_private and path.read_bytes() == data
