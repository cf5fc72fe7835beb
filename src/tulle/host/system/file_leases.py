"""File leases (see fcntl(2)), which make another process wait when it opens a file.

The Docker plugin uses them to delay Docker at a certain step. A lease does not change the file. It ends when
its descriptor is closed, at the latest when this process exits.
"""

import fcntl
import os
import signal
from pathlib import Path

SIGNAL = signal.SIGURG
"""The signal that this process gets when another begins to wait for a lease. SIGURG is ignored without a
handler, whereas the default, SIGIO, would be fatal.
"""
_MODE = 0o644


def lease(path: Path, flags: int = 0) -> int:
    """Take a lease on a file, and return the descriptor that holds it. ``flags`` are added for ``os.open``.

    Raises OSError, in particular BlockingIOError if the file is open elsewhere.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | flags, _MODE)
    try:
        if flags & os.O_CREAT and not os.fstat(descriptor).st_size:
            os.fchmod(descriptor, _MODE)  # whatever the umask is
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, SIGNAL)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def is_awaited(descriptor: int) -> bool:
    """Whether another process has tried to open the file."""
    return fcntl.fcntl(descriptor, fcntl.F_GETLEASE) != fcntl.F_WRLCK
