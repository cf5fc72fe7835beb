"""Reads files that users or containers provide, which may be huge, or no regular files."""

import os
import stat
from pathlib import Path

MAX_FILE_SIZE = 1 << 16


def read_text(path: Path | str, flags: int = 0, limit: int = MAX_FILE_SIZE) -> str:
    """Up to ``limit`` bytes of a file that can be anything. Raises OSError if it cannot be read.

    Never waits, for example for a named pipe. ``flags`` are further ones for ``os.open``.
    With ``O_NOFOLLOW``, the file belongs to a container, and a special file counts as empty: it could be a
    device of this host.
    """
    handle = os.open(path, os.O_PATH | flags)
    try:
        kind = stat.S_IFMT(os.fstat(handle).st_mode)
        if flags & os.O_NOFOLLOW and kind in (stat.S_IFCHR, stat.S_IFBLK, stat.S_IFIFO):
            return ""
        with open(f"/proc/self/fd/{handle}", "rb", opener=_open_nonblocking) as file:  # ELOOP for a link
            return (file.read(limit) or b"").decode(errors="replace")
    finally:
        os.close(handle)


def _open_nonblocking(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK)
