"""Tells whether a connection to a unix socket would make systemd start a stopped service, such as Docker.

systemd keeps the listening socket of a socket unit open, and passes it to the service that it starts. So the
service runs exactly while one of systemd's children has that socket too, which /proc shows. This method needs
neither D-Bus nor the unit's name. A service that is still stopping already appears as stopped, because it
closes its socket first.
"""

import asyncio
import logging
import os
from contextlib import suppress
from itertools import islice
from pathlib import Path

log = logging.getLogger(__name__)

_SYSTEMD_RUNS = "/run/systemd/system"
_PROCESSES = Path("/proc")
_SYSTEMD = "1"  # its process ID
_LISTENING = "00010000"
"""The flags of a listening socket in /proc/net/unix."""
_MAX_DESCRIPTORS = 256
"""Descriptors searched per service. Inherited sockets have low numbers."""


class SocketActivation:
    """Checks one socket file.

    The *server* is the service's process that has the socket. Its descriptor is remembered, so a check costs
    one system call until that server stops.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._server: tuple[str, str] | None = None
        """The path of the server's descriptor in /proc/PID/fd, and the socket to which that link points."""
        self._unmanaged_file: tuple[int, int] | None = None
        """The ``file_identity`` of the socket file, once it is known that systemd does not manage it."""

    async def would_start_service(self) -> bool:
        """Whether only systemd listens, so that a connection would start the service.

        False if that is unknown, as in a container with its own PID namespace.
        """
        if self._server is not None:
            descriptor, listener = self._server
            if _target(descriptor) == listener:  # that server still runs
                return False
        return self._file_to_check() is not None and await asyncio.to_thread(self.lacks_server)

    def lacks_server(self) -> bool:
        """Like ``would_start_service``, but it blocks."""
        try:
            return (file := self._file_to_check()) is not None and self._only_systemd_listens(file)
        except OSError as error:
            log.debug("the server of %s is unknown: %s", self._path, error)
            return False

    def _file_to_check(self) -> tuple[int, int] | None:
        """The ``file_identity``; None if the file is missing or unmanaged, or if systemd does not run."""
        file = file_identity(self._path)
        return file if file != self._unmanaged_file and os.access(_SYSTEMD_RUNS, os.F_OK) else None

    def _only_systemd_listens(self, file: tuple[int, int]) -> bool:
        listeners = _listeners(self._path)
        if not listeners:
            self._unmanaged_file = None
            return False
        # systemd must have every listener. A server that was started by hand replaces the file with its own
        # socket, but systemd's socket is still listed under that path too.
        if not all(_find_descriptor(_SYSTEMD, {listener}, limit=None) for listener in listeners):
            self._unmanaged_file = file
            return False
        for pid in (_PROCESSES / "1/task/1/children").read_text().split():
            with suppress(FileNotFoundError, ProcessLookupError):  # it has exited
                if _is_service(pid) and (server := _find_descriptor(pid, listeners, _MAX_DESCRIPTORS)):
                    self._server = server
                    return False
        return True


def file_identity(path: str) -> tuple[int, int] | None:
    """A file's inode and change time; None if it cannot be read.

    This changes when the file is replaced, even if the new file reuses the inode.
    """
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_ctime_ns


def _listeners(path: str) -> set[str]:
    """The sockets that listen at a path, as the links in /proc/PID/fd name them."""
    real_path = os.path.realpath(path)
    lines = os.fsdecode(Path("/proc/net/unix").read_bytes()).splitlines()
    rows = (line.split(maxsplit=7) for line in lines)
    named = (row for row in rows if len(row) == 8)  # the last column is the path, if the socket has one
    return {
        f"socket:[{inode}]"
        for _, _, _, flags, _, _, inode, name in named
        if flags == _LISTENING and os.path.realpath(name) == real_path
    }


def _is_service(pid: str) -> bool:
    """Whether a child of systemd has become its service.

    Between fork and exec, a child still has all of systemd's sockets, and must be ignored. Its name is then
    "systemd", or is in parentheses.
    """
    name = (_PROCESSES / pid / "comm").read_bytes().strip()
    return name != b"systemd" and not name.startswith(b"(")


def _find_descriptor(pid: str, targets: set[str], limit: int | None) -> tuple[str, str] | None:
    """Search up to ``limit`` descriptors of a process for one of the sockets ``targets``.

    Returns the descriptor's path in /proc and the socket; None if there is none.
    """
    with os.scandir(_PROCESSES / pid / "fd") as descriptors:
        for descriptor in islice(descriptors, limit):
            with suppress(FileNotFoundError):  # it was closed
                if (target := os.readlink(descriptor.path)) in targets:
                    return descriptor.path, target
    return None


def _target(link: str) -> str:
    try:
        return os.readlink(link)
    except OSError:
        return ""
