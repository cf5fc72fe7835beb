"""Delays the command of containers that were created through the API proxy, until they are attached.

Their first process is the wait helper (``host/programs/wait.c``), which this module installs with its socket
(the *gate*) in the state directory. Both are mounted into the container. A start has these steps:

1. The helper connects to the gate, and the daemon attaches its container.
2. The daemon sends ``_GO``, or ``_QUIT`` if the container cannot be attached.
3. The helper executes the command, which closes the connection. If that fails, it sends two bytes: the errno,
   and the step that failed. The daemon responds with ``_QUIT``.

If the start came through the proxy, its API request waits for the ``Outcome`` (``expect``), and the user gets
an error as the response. If no request waits, the daemon appends the error to ``_QUIT``, and the helper
prints it.
"""

import asyncio
import contextlib
import logging
import os
import platform
import re
import socket
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from tulle.api.sockets import accept_connections
from tulle.api.unix_http import peer_pid
from tulle.errors import StorageError, UserError
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.tasks import Tasks
from tulle.host.programs import compiled
from tulle.host.state.atomic_files import replace_file

log = logging.getLogger(__name__)

Attach = Callable[[str], Coroutine[Any, Any, None]]
HELPER, GATE = "wait", "gate"

_IDENT = re.compile(rb"[0-9a-f]{64}")
_BACKLOG = 512
_CHECK_INTERVAL = 4.0
_MAX_CONNECTIONS = 16
"""Limit for the connections of one container, which needs one. Its processes could open more."""
_GO, _QUIT = b"g", b"q"
"""The responses to the helper. It prints the text that follows ``_QUIT``."""
_NOT_IN_PATH, _CANNOT_SEE, _NOT_EXECUTABLE, _CANNOT_START = b"psxe"
"""The steps of starting a command that can fail, one byte each, as in wait.c: the search in $PATH; for a
command with a slash, the tests that the file exists and that it is executable; and execve(2)."""


class Outcome(NamedTuple):
    """The result of a start: an HTTP status, 0 for success, and an error message for the user."""

    status: int = 0
    problem: str = ""


Waiting = asyncio.Future[Outcome]


class StartGate:
    """Serves the gate. ``directory`` is mounted into containers; ``attach`` attaches a container by id."""

    def __init__(self, directory: Path, attach: Attach) -> None:
        self.directory = directory
        self._files = [str(directory / name) for name in (GATE, HELPER)]
        self._attach = attach
        self._expected: dict[str, list[Waiting]] = {}  # by container id: API requests that await a start
        self._attaching: dict[str, asyncio.Task[None]] = {}  # by container id: the running call of ``attach``
        self._connections: Counter[str] = Counter()  # by container id: its open connections to the gate
        self._tasks = Tasks()
        self._listener: socket.socket | None = None
        self._accepting: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Install the helper and open the socket. Raises OSError or UserError."""
        self._open()
        self._tasks.spawn(Check("the gate for new containers", self._restore, _CHECK_INTERVAL).run())

    def _open(self) -> None:
        self.directory.mkdir(mode=0o755, parents=True, exist_ok=True)
        self.directory.chmod(0o755)
        _install(self.directory)
        before, self._listener = self._listener, _listen(self.directory / GATE)
        if self._accepting is not None:
            self._accepting.cancel()
        if before is not None:
            before.close()
        accepting = accept_connections(self._listener, self._accept, "containers that start")
        self._accepting = self._tasks.spawn(accepting)

    def _restore(self) -> None:
        """Restore deleted files: containers of the proxy cannot start without them."""
        if not all(map(os.path.exists, self._files)):
            self._open()
            log.warning("files in %s were deleted, and are restored", self.directory)

    async def stop(self) -> None:
        """Close the socket. Waiting containers connect to the next daemon."""
        await self._tasks.stop()
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    @contextmanager
    def expect(self, container_id: str) -> Iterator[Waiting]:
        """The result of the next start of a container. Enter this before the container is started."""
        outcome: Waiting = asyncio.get_running_loop().create_future()
        self._expected.setdefault(container_id, []).append(outcome)
        try:
            yield outcome
        finally:
            outcome.cancel()
            self._expected[container_id].remove(outcome)
            if not self._expected[container_id]:
                del self._expected[container_id]

    def is_connected(self, container_id: str) -> bool:
        """Whether the wait helper of a container is connected: its command does not run yet."""
        return container_id in self._connections

    def waiting(self) -> bool:
        """Whether any container waits to be attached."""
        return bool(self._attaching)

    async def wait_attached(self, container_id: str) -> None:
        """Wait until the container is attached or refused, if it is being attached."""
        task = self._attaching.get(container_id)
        if task is not None:
            await asyncio.wait({task})

    async def attach(self, container_id: str) -> None:
        """Attach a container whose helper cannot connect. Raises UserError or StorageError."""
        await asyncio.shield(self._attachment(container_id))

    def _accept(self, connection: socket.socket) -> None:
        self._tasks.spawn(self._serve(connection))

    async def _serve(self, connection: socket.socket) -> None:
        with connection:
            try:
                await self._serve_helper(connection)
            except OSError as error:
                log.info("a waiting container has exited: %s", error.strerror or error)
            except Exception:
                log.exception("internal error while attaching a container that starts")

    async def _serve_helper(self, connection: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        pid = peer_pid(connection)
        container_id, command = _container_of(pid), _command_of(pid)
        if container_id is None:
            log.warning("process %d uses the wait helper outside of a container; it is not attached", pid)
            await loop.sock_sendall(connection, _GO)
            return
        if self._connections[container_id] >= _MAX_CONNECTIONS:
            log.warning("%s has too many connections of the wait helper", container_id[:12])
            return
        self._connections[container_id] += 1
        try:
            await self._attach_and_start(connection, container_id, command)
        finally:
            self._connections -= Counter([container_id])  # which drops a count of zero

    async def _attach_and_start(self, connection: socket.socket, container_id: str, command: str) -> None:
        """The daemon's side of the three steps in the module's docstring."""
        loop = asyncio.get_running_loop()
        try:
            if not await self._attached(container_id, connection):
                return
        except (UserError, StorageError) as error:
            log.error("%s is not started: %s", container_id[:12], error)
            reported = self._report(container_id, Outcome(500, str(error)))
            text = b"" if reported else f"tulle: {error}\n".encode()
            await loop.sock_sendall(connection, _QUIT + text)
            return
        await loop.sock_sendall(connection, _GO)
        failure = await loop.sock_recv(connection, 2)  # the errno, and which step failed
        if len(failure) < 2:  # the command runs
            self._report(container_id, Outcome())
            return
        error_number, failed_step = failure
        counts_as_started, problem = explained(error_number, failed_step, command)
        if counts_as_started:  # the start succeeds, and the container prints the error, as without the proxy
            self._report(container_id, Outcome())
            text = f"{problem}\n".encode()
        else:
            reported = self._report(container_id, Outcome(400, problem))
            text = b"" if reported else f"tulle: {problem}\n".encode()
        await loop.sock_sendall(connection, _QUIT + text)

    async def _attached(self, container_id: str, connection: socket.socket) -> bool:
        """Attach the container; False if it exited meanwhile. Raises the errors of ``attach``."""
        task = self._attachment(container_id)
        gone = asyncio.ensure_future(_closed(connection))
        try:
            await asyncio.wait({task, gone}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            gone.cancel()
        if not task.done():
            task.cancel()
            return False
        task.result()  # raises if the task has failed
        return True

    def _attachment(self, container_id: str) -> asyncio.Task[None]:
        """The task that attaches a container, shared by all callers."""
        task = self._attaching.get(container_id)
        if task is None:
            task = self._tasks.spawn(self._attach(container_id))
            self._attaching[container_id] = task
            task.add_done_callback(lambda _: self._attaching.pop(container_id, None))
        return task

    def _report(self, container_id: str, outcome: Outcome) -> bool:
        """Report the result of a start; False if no request waits for it."""
        waiting = [waiter for waiter in self._expected.get(container_id, ()) if not waiter.done()]
        for future in waiting:
            future.set_result(outcome)
        return bool(waiting)


def explained(error: int, failure: int, command: str) -> tuple[bool, str]:
    """Explain why a command cannot run, in the words that the engine would use without the helper.

    ``error`` is the errno, and ``failure`` the step that failed. Returns whether the engine would consider
    the container started, and its message. It does if only execve(2) fails, because it looks for the
    executable before the start. The Docker command line derives the exit status of ``docker run`` from these
    messages.
    """
    reason = os.strerror(error).lower()
    if failure == _CANNOT_START:
        return True, f"exec {command}: {reason}"
    detail = {
        _NOT_IN_PATH: "executable file not found in $PATH",
        _CANNOT_SEE: f"stat {command}: {reason}",
    }.get(failure, reason)
    return False, (
        "failed to create shim task: OCI runtime create failed: runc create failed: unable to start container"
        f' process: exec: "{command}": {detail}: unknown'
    )


def _install(directory: Path) -> None:
    """Install the helper for this architecture. An identical file stays: containers may be using it."""
    program = compiled("wait")
    if program is None:
        raise UserError(
            f"there is no wait helper for {platform.machine()}, so the Docker API proxy cannot be offered"
        )
    path = directory / HELPER
    with contextlib.suppress(FileNotFoundError):
        if path.read_bytes() == program:
            return
    replace_file(path, program, 0o755)


def _listen(path: Path) -> socket.socket:
    """A listening socket that is open to all users, because a container can run as any user.

    It is bound through a descriptor of its directory, because a socket's path is limited to 107 bytes.
    """
    path.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    listener.setblocking(False)
    directory = os.open(path.parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        listener.bind(f"/proc/self/fd/{directory}/{path.name}")
        path.chmod(0o666)
        listener.listen(_BACKLOG)
    except BaseException:
        listener.close()
        raise
    finally:
        os.close(directory)
    return listener


async def _closed(connection: socket.socket) -> None:
    """Return when the other end of a connection is closed, or sends anything."""
    with contextlib.suppress(ConnectionError):
        await asyncio.get_running_loop().sock_recv(connection, 1)


def _container_of(pid: int) -> str | None:
    """The id of the container that a process is in, from the names of its control groups."""
    try:
        found = _IDENT.findall(Path(f"/proc/{pid}/cgroup").read_bytes())
    except OSError:
        return None
    return found[-1].decode() if found else None


def _command_of(pid: int) -> str:
    """The command that the helper will execute."""
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return ""
    return words[1].decode(errors="replace") if len(words) > 1 else ""
