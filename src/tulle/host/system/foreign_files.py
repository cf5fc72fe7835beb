"""Safely reads files that users or containers provide, which may be huge, or not regular files."""

import os
import stat
from pathlib import Path

MAX_FILE_SIZE = 1 << 16


def read_text(path: Path | str, flags: int = 0, limit: int = MAX_FILE_SIZE) -> str:
    """Read up to ``limit`` bytes of a file. Never waits, even for a named pipe. Raises OSError.

    ``flags`` are added for ``os.open``. Pass ``O_NOFOLLOW`` for a file that a container controls. A symbolic
    link then raises ELOOP, and a device or pipe counts as empty, because it could be a device of this host.
    """
    # O_PATH only pins the file, so that its type can be checked before it is really opened, through /proc.
    handle = os.open(path, os.O_PATH | flags)
    try:
        kind = stat.S_IFMT(os.fstat(handle).st_mode)
        if flags & os.O_NOFOLLOW and kind in (stat.S_IFCHR, stat.S_IFBLK, stat.S_IFIFO):
            return ""
        with open(f"/proc/self/fd/{handle}", "rb", opener=_open_nonblocking) as file:
            return (file.read(limit) or b"").decode(errors="replace")
    finally:
        os.close(handle)


def _open_nonblocking(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK)
