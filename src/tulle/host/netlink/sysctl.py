"""Reads and writes the sysctls below ``net`` in the calling thread's network namespace."""

import os
from collections.abc import Mapping

from tulle.errors import UserError

_MOUNTED = "/host/sysctl/net"
"""Where a pod has a writable mount of /proc/sys/net. An unprivileged pod's /proc/sys is read-only, and
runtimes refuse mounts there. Like the original, this mount shows the network namespace of the calling thread.
"""
_ROOT = _MOUNTED if os.path.isdir(_MOUNTED) else "/proc/sys/net"
_MAX_VALUE_SIZE = 4096


def read(name: str) -> str | None:
    """The value of a setting below ``net`` (``ipv4/ip_forward``); None if the kernel does not have it."""
    try:  # reads are frequent, and ``Path.read_text`` takes several times as long
        file = os.open(f"{_ROOT}/{name}", os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        return os.read(file, _MAX_VALUE_SIZE).decode().strip()
    finally:
        os.close(file)


def trigger(name: str) -> None:
    """Write "1" to a setting that starts an action. Raises UserError if it fails."""
    try:
        assign(name, "1")
    except OSError as error:
        raise UserError(f"the kernel setting net/{name} could not be used: {error.strerror}", 500) from error


def write(settings: Mapping[str, str]) -> None:
    """Change settings, and ignore those that the kernel does not have, for example without IPv6.

    Raises UserError if a write fails, as on a read-only /proc/sys, unless the setting already has the value.
    """
    for name, value in settings.items():
        try:
            assign(name, value)
        except FileNotFoundError:
            continue
        except OSError as error:
            if read(name) == value:
                continue
            raise UserError(
                f"the kernel setting net/{name} could not be set to {value}: {error.strerror}; /proc/sys must"
                " be writable for the daemon",
                500,
            ) from error


def assign(name: str, value: str) -> None:
    """Write a setting that exists. Raises OSError."""
    file = os.open(f"{_ROOT}/{name}", os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.write(file, value.encode())
    finally:
        os.close(file)
