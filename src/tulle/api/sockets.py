"""Creates the API's listening sockets, accepts their connections, and maintains their socket files.

A unix socket is private from the moment it is bound, so other users cannot connect before its mode is set.
The socket file of a running daemon is never replaced.
"""

import asyncio
import errno
import logging
import os
import socket
import stat
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from tulle.api.listen import ListenAddress, TcpAddress
from tulle.errors import UserError
from tulle.host.concurrency.checks import Check
from tulle.host.sockets.socket_addresses import bound_socket

BACKLOG = 128
PAUSE = 1.0
"""Seconds before the next connection is accepted after an error, such as too many open files."""
CHECK_INTERVAL = 4.0
"""Seconds between checks that the file of a socket still exists."""

log = logging.getLogger(__name__)


def listen(address: ListenAddress) -> socket.socket:
    """Create a listening socket. Raises UserError."""
    if isinstance(address, TcpAddress):
        return _listen_tcp(address)
    listener = listen_unix(address.path)
    if address.group is not None:
        _share(address.path, address.group)
    return listener


def _share(path: str, group: int) -> None:
    """Let a group use a socket, and enter its directory."""
    os.chown(path, -1, group)
    os.chmod(path, 0o660)
    directory = Path(path).parent
    directory.chmod(stat.S_IMODE(directory.stat().st_mode) | 0o011)


def _listen_tcp(address: TcpAddress) -> socket.socket:
    try:
        return bound_socket(socket.SOCK_STREAM, str(address.host), address.port)
    except OSError as error:
        raise _cannot_listen(str(address), error) from None


def listen_unix(path: str) -> socket.socket:
    """Create a socket that only this user can connect to. An unused socket file is replaced."""
    if is_listening(path):
        raise UserError(
            f"another daemon is already listening on {path}; stop it or use another --socket", 409
        )
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        _remove_stale(path)
        previous_umask = os.umask(0o177)
        try:
            listener.bind(path)
        finally:
            os.umask(previous_umask)
        listener.listen(BACKLOG)
    except OSError as error:
        listener.close()
        raise _cannot_listen(path, error) from None
    return listener


def is_listening(path: str) -> bool:
    """Whether a process accepts connections on this unix socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(2)
        try:
            probe.connect(path)
        except FileNotFoundError, ConnectionRefusedError, NotADirectoryError:
            return False
        except OSError as error:  # these two errors come from a listener whose backlog is full
            return isinstance(error, BlockingIOError | TimeoutError)
        return True


async def accept_connections(
    listener: socket.socket, handle: Callable[[socket.socket], None], clients: str
) -> None:
    """Call ``handle`` with each connection. ``clients``: who uses the socket, for messages about errors."""
    loop = asyncio.get_running_loop()
    listener.setblocking(False)
    while True:
        try:
            connection, _ = await loop.sock_accept(listener)
        except ConnectionError:  # the client has disconnected already
            continue
        except OSError as error:
            log.error("%s have to wait: %s", clients, error)
            await asyncio.sleep(PAUSE)
        else:
            handle(connection)


async def keep_socket_file(
    path: str, listener_inode: int, listen_again: Callable[[], Awaitable[int]]
) -> None:
    """Recreate a unix socket whenever its file is removed or replaced. Runs until cancelled.

    ``listener_inode`` is the inode number of the current file. ``listen_again`` creates the new socket, and
    returns its inode number. It may raise UserError or OSError.
    """

    async def restore() -> None:
        nonlocal listener_inode
        if inode_of(path) != listener_inode:  # removed, for example by a cleaner of temporary files
            listener_inode = await listen_again()
            log.warning("%s was removed; created it again", path)

    await Check(f"the socket {path}", restore, CHECK_INTERVAL).run(immediately=False)


def inode_of(path: str) -> int:
    """The inode number of the file, 0 if there is none."""
    try:
        return os.lstat(path).st_ino
    except OSError:
        return 0


def remove_socket(path: str, listener_inode: int) -> None:
    """Remove the socket file, unless another daemon has replaced it."""
    with suppress(FileNotFoundError):
        if os.lstat(path).st_ino == listener_inode:
            os.unlink(path)


def _remove_stale(path: str) -> None:
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise FileExistsError(errno.EEXIST, "there is a file that is not a socket")
    os.unlink(path)


def _cannot_listen(where: str, error: OSError) -> UserError:
    reason = (error.strerror or str(error)).lower()
    hint = "; another process has it" if error.errno == errno.EADDRINUSE else ""
    return UserError(f"cannot listen on {where}: {reason}{hint}", 409 if hint else 400)
