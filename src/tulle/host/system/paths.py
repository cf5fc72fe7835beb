"""Tells whether a file exists, without taking an error for its absence."""

import errno
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def path_exists(path: Path) -> bool:
    """Raises OSError if that is unknown, for example without permission or after an I/O error.

    ``Path.exists`` returns False then, since Python 3.14 (https://github.com/python/cpython/issues/144525).
    """
    try:
        path.stat()
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
        return False
    return True
