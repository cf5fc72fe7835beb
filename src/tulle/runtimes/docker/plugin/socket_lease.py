"""Borrows the plugin's listening socket from the ``responder`` process, and returns it.

The responder is started if none runs, and passes the file descriptor over a second unix socket. When that
connection closes, even by a crash of the daemon, the responder serves Docker again.
"""

import array
import asyncio
import contextlib
import socket
import subprocess
import sys
from pathlib import Path

from tulle.errors import UserError
from tulle.runtimes.docker.plugin.responder import MAX_REASON_SIZE

END = b"end"
"""The message that stops the responder; see ``responder.END``."""

_RESPONDER = Path(__file__).with_name("responder.py")
_TIMEOUT = 10.0
"""Seconds for the start of a responder on a busy machine."""


class Lease:
    """The borrowed socket. It returns to the responder when this process exits, or with ``give_back``."""

    def __init__(self, listener: socket.socket, lender: socket.socket) -> None:
        self.listener = listener
        self._lender = lender

    def give_back(self, end: bool) -> None:
        """Return the socket to the responder. With ``end``, the responder exits and removes it."""
        with contextlib.suppress(OSError):
            if end:
                self._lender.send(END)
        self._lender.close()
        self.listener.close()


async def borrow(path: Path, lease: Path) -> Lease:
    """Borrow the socket at ``path``. Raises UserError if another daemon has it, or the responder fails."""
    lender = await _connect(lease)
    if lender is None:
        await asyncio.to_thread(_start, path, lease)
        lender = await _connect(lease)
    if lender is None:
        raise UserError(f"Docker's plugin socket {path} is not available", 503)
    listener = await asyncio.to_thread(_received, lender)
    if isinstance(listener, socket.socket):
        return Lease(listener, lender)
    lender.close()
    if listener:
        raise UserError(f"Docker's plugin socket {path} is not available: {listener}", 503)
    raise UserError(f"another daemon serves Docker's plugin socket {path}; an engine can have only one", 409)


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
    size = array.array("i").itemsize
    try:
        response, files, _, _ = socket.recv_fds(lender, MAX_REASON_SIZE, size)
    except OSError:
        return ""
    if not files:
        return response.decode(errors="replace")
    listener = socket.socket(fileno=files[0])
    listener.setblocking(False)
    return listener


def _start(path: Path, lease: Path) -> None:
    """Start the responder, which continues in the background when the daemon stops."""
    command = [sys.executable, "-ISE", str(_RESPONDER), str(path), str(lease)]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_TIMEOUT, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise UserError(f"Docker's plugin socket {path} is not available: {error}", 503) from error
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2]
        raise UserError(f"Docker's plugin socket {path} is not available: {reason}", 503)
