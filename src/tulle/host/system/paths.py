"""Tells whether a file exists, without mistaking an error for its absence."""

import errno
from pathlib import Path

_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def path_exists(path: Path) -> bool:
    """Whether a file exists. Raises OSError if that is unknown, as without permission or after an I/O error.

    Since Python 3.14, ``Path.exists`` returns False in these cases
    (https://github.com/python/cpython/issues/144525).
    """
    try:
        path.stat()
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
        return False
    return True
