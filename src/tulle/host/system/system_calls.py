"""System calls that ``os`` lacks if Python was built for an old C library, as conda-forge's Python is.

For example, ``os.memfd_create`` needs a build for glibc 2.27 (https://github.com/astral-sh/uv/issues/15081).
Every kernel that tulle supports has these calls, so if ``os`` lacks one, it is made through ``ctypes``.
"""

import os

_SYS_PIDFD_OPEN = 434
"""The same number on all architectures that tulle runs on."""
_MFD_CLOEXEC = 1


def pidfd_open(pid: int) -> int:
    """A descriptor that becomes readable when the process exits. Raises OSError."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return call_libc("syscall", _SYS_PIDFD_OPEN, pid, 0)


def memfd_create(name: str) -> int:
    """The descriptor of a new file that exists only in memory. Raises OSError."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    return call_libc("memfd_create", name.encode(), _MFD_CLOEXEC)


def call_libc(function: str, *arguments: object) -> int:
    """Call a function of the C library by name. Raises OSError if its result is negative."""
    import ctypes  # only here, because commands must start quickly

    result: int = getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments)
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result
