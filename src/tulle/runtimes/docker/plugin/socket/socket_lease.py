"""Borrows the plugin's listening socket from the ``responder`` process, and returns it.

The responder is started if none runs, and passes the file descriptor over a second unix socket. When that
connection closes, even by a crash of the daemon, the responder serves Docker again. If the responder exits
instead, the daemon keeps serving, and renews the lease with the next responder.

Throughout this module, two pairs of names stand for these two sockets:

- ``path`` is the plugin's socket file, and ``listener`` the borrowed socket that listens there for Docker.
- ``lease`` is the responder's own socket file, and ``lender`` this process's connection to it.

Docker finds a driver by the name of its socket. The responder has bound one of the ``driver_names``, and the
other name is a symbolic link, which Docker follows (``LocalRegistry.Plugin`` in moby 28's pkg/plugins).
"""

import asyncio
import contextlib
import fcntl
import logging
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tulle.api.sockets import inode_of
from tulle.config.options import LaunchOptions
from tulle.errors import UserError
from tulle.host.concurrency import failures
from tulle.problems import Code
from tulle.runtimes.docker.plugin.driver_names import driver_names
from tulle.runtimes.docker.plugin.socket.responder import END, MAX_REASON_SIZE

log = logging.getLogger(__name__)

_RESPONDER = Path(__file__).with_name("responder.py")
_TIMEOUT = 10.0
"""Seconds for the start of a responder on a busy machine."""


class Lease:
    """The borrowed socket. It returns to the responder when this process exits, or with ``give_back``."""

    def __init__(self, path: Path, lease: Path, listener: socket.socket, lender: socket.socket) -> None:
        self._path, self._lease_path = path, lease
        self.listener = listener
        self._lender = lender
        self._inodes = _inodes_of(path)  # at the time of borrowing
        self._is_watched = False
        self.lock()

    def __str__(self) -> str:
        return str(self._path)

    def is_valid(self) -> bool:
        """False if the socket's file was removed or replaced, or if ``watch`` saw the responder exit."""
        is_connected = self._lender.fileno() >= 0
        return is_connected and all(self._inodes) and self._inodes == _inodes_of(self._path)

    def watch(self, on_exit: Callable[[], None]) -> None:
        """Call ``on_exit`` when the current responder exits."""

        def exited() -> None:
            self._disconnect()
            on_exit()

        asyncio.get_running_loop().add_reader(self._lender, exited)
        self._is_watched = True

    async def renew(self) -> bool:
        """Borrow the socket again. Raises UserError.

        Returns whether ``listener`` is another socket now. The caller then closes the former socket.
        """
        log.info("borrowing %s again: its file was removed, or the responder has exited", self._path)
        self._disconnect()
        listener, self._lender = await _request(self._path, self._lease_path)
        self._inodes = _inodes_of(self._path)
        is_new = os.fstat(listener.fileno()).st_ino != os.fstat(self.listener.fileno()).st_ino
        if is_new:
            self.listener = listener
        else:
            listener.close()  # closing any descriptor of a file releases this process's POSIX lock on it
        self.lock()
        return is_new

    def give_back(self, end: bool) -> None:
        """Return the socket to the responder. With ``end``, the responder exits and removes it."""
        with contextlib.suppress(OSError):
            if end:
                for link in filter(Path.is_symlink, _paths_of(self._path)):
                    link.unlink()
                self._lender.send(END)
        self.listener.close()
        self._disconnect()

    def lock(self) -> None:
        """Keep later responders from accepting connections, until this process closes the socket."""
        try:
            fcntl.lockf(self.listener, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError as error:
            effect = f"Docker's requests may be refused, because {self._path} cannot be locked"
            failures.report("socket lock", Code.DOCKER_SERVICE_FAILED, effect, error)
        else:
            failures.resolved("socket lock")

    def _disconnect(self) -> None:
        if self._is_watched:
            asyncio.get_running_loop().remove_reader(self._lender)
            self._is_watched = False
        self._lender.close()


def socket_paths(options: LaunchOptions) -> tuple[Path, Path]:
    """The socket that Docker finds by the driver's name, and the responder's socket."""
    lease = Path(options.socket).with_name("docker-plugin.sock")
    return Path(f"/run/docker/plugins/{options.plugin_name}.sock"), lease


async def borrow(path: Path, lease: Path) -> Lease:
    """Borrow the socket at ``path``. Raises UserError if another daemon has it, or the responder fails."""
    return Lease(path, lease, *await _request(path, lease))


async def _request(path: Path, lease: Path) -> tuple[socket.socket, socket.socket]:
    """The listening socket, and the connection to the responder, which is started if none runs."""
    lender = await _connect(lease)
    if lender is None:
        await asyncio.to_thread(_start, path, lease)
        lender = await _connect(lease)
    if lender is None:
        raise UserError(f"Docker's plugin socket {path} is not available", 503)
    received = await asyncio.to_thread(_received, lender)
    if isinstance(received, socket.socket):
        try:
            _link_names(path, bound=Path(received.getsockname()))
        except OSError as error:
            received.close()
            reason = str(error)
        else:
            return received, lender
    else:
        reason = received  # "" if another daemon has the socket
    lender.close()
    if reason:
        raise UserError(f"Docker's plugin socket {path} is not available: {reason}", 503)
    raise UserError(f"another daemon serves Docker's plugin socket {path}; an engine can have only one", 409)


def _paths_of(path: Path) -> list[Path]:
    """The socket's path for each name of the driver."""
    return [path.with_stem(name) for name in sorted(driver_names(path.stem))]


def _inodes_of(path: Path) -> list[int]:
    """The inode number of each of the ``_paths_of`` the socket; 0 for a missing file."""
    return [inode_of(str(each)) for each in _paths_of(path)]


def _link_names(path: Path, bound: Path) -> None:
    """Let each name of the driver resolve to the socket that the responder has bound. Raises OSError."""
    for link in _paths_of(path):
        if link.name != bound.name and link.resolve() != link.with_name(bound.name).resolve():
            link.unlink(missing_ok=True)
            link.symlink_to(bound.name)


async def _connect(lease: Path) -> socket.socket | None:
    lender = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    lender.setblocking(False)
    try:
        await asyncio.get_running_loop().sock_connect(lender, str(lease))
    except OSError:
        lender.close()
        return None
    return lender


def _received(lender: socket.socket) -> socket.socket | str:
    """The socket from the responder, or why there is none; empty if another daemon has it."""
    lender.settimeout(_TIMEOUT)
    try:
        response, files, _, _ = socket.recv_fds(lender, MAX_REASON_SIZE, maxfds=1)
    except OSError as error:
        return f"the responder failed ({error})"
    if not files:
        return response.decode(errors="replace")
    listener = socket.socket(fileno=files[0])
    listener.setblocking(False)
    return listener


def _start(path: Path, lease: Path) -> None:
    """Start the responder, which continues in the background when the daemon stops."""
    # With -ISE, Python ignores its environment variables and site-packages. The responder needs neither.
    command = [sys.executable, "-ISE", str(_RESPONDER), str(path), str(lease)]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_TIMEOUT, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise UserError(f"Docker's plugin socket {path} is not available: {error}", 503) from error
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2]
        raise UserError(f"Docker's plugin socket {path} is not available: {reason}", 503)
