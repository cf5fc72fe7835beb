"""Starts tulle's commands and daemons from a fork server, because imports are two thirds of their start.

A forked process runs the same code with the same arguments, variables and namespaces. Only its ``cmdline``
and ``environ`` in ``/proc`` are the server's; a test that needs those sets ``lab.forks = False``.
"""

import atexit
import functools
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from lab.wait import SLOWNESS

_SERVERS = 2
"""Each has its own hash seed, so that hosts still disagree if they depend on the order of a set."""
_SERVER_ENVIRONMENT = dict(os.environ)
_INTERPRETER_VARIABLES = ("PYTHON", "LD_", "LC_", "LANG", "TZ")
_NAMESPACE_OPTIONS = ("--net=", "--mount=", "--uts=")
_MAX_REPLY = 32


class ForkedProcess:
    """As much of ``subprocess.Popen`` as the tests use for a daemon."""

    stdout = None

    def __init__(self, args: Sequence[str], replies: socket.socket) -> None:
        self.args = args
        self.pid = int(replies.recv(_MAX_REPLY))
        self.returncode: int | None = None
        self._replies = replies
        self._lock = threading.Lock()

    def poll(self, timeout: float | None = 0) -> int | None:
        with self._lock:
            if self.returncode is None and select.select([self._replies], [], [], timeout)[0]:
                with self._replies:
                    self.returncode = int(self._replies.recv(_MAX_REPLY))
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if (status := self.poll(timeout)) is None:
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        return status

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):  # it has just exited
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


@dataclass(frozen=True)
class Fork:
    """Where and how a host runs tulle. ``enter``: the command that enters the host's namespaces."""

    host_number: int
    enter: Sequence[str]
    environment: Mapping[str, str]
    patch_file: str = ""
    """A Python file whose function ``patch_tulle`` runs first."""

    @property
    def is_possible(self) -> bool:
        """False for a host with another source tree, a ``sitecustomize``, or further namespaces."""
        program, *options = self.enter
        return (
            program == "nsenter"
            and all(option.startswith(_NAMESPACE_OPTIONS) for option in options)
            and _interpreter_settings(self.environment) == _interpreter_settings(_SERVER_ENVIRONMENT)
        )

    def start(self, arguments: Sequence[str], output: IO[str], errors: IO[str]) -> ForkedProcess:
        argv = [str(Path(sys.executable).with_name("tulle")), *arguments]
        request = {
            "argv": argv,
            "patch_file": self.patch_file,
            "directory": os.getcwd(),
            "environment": self.environment,
            "namespaces": [option.partition("=")[2] for option in self.enter[1:]],
        }
        replies, server_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with server_end:
            descriptors = [output.fileno(), errors.fileno(), server_end.fileno()]
            socket.send_fds(_server(self.host_number % _SERVERS), [json.dumps(request).encode()], descriptors)
        return ForkedProcess(argv, replies)

    def run(self, arguments: Sequence[str], timeout: float) -> subprocess.CompletedProcess[str]:
        with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
            process = self.start(arguments, output, errors)
            try:
                status = process.wait(timeout * SLOWNESS)
            finally:
                process.kill()
                process.wait()
            output.seek(0)
            errors.seek(0)
            return subprocess.CompletedProcess(process.args, status, output.read(), errors.read())


def _interpreter_settings(environment: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if name.startswith(_INTERPRETER_VARIABLES)}


@functools.cache
def _server(number: int) -> socket.socket:
    """The socket for requests. The server lives as long as this process."""
    requests, server_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with server_end:
        command = sys.executable, "-P", Path(__file__).with_name("fork_server.py")
        server = subprocess.Popen(
            command, stdin=server_end.fileno(), stdout=subprocess.DEVNULL, env=_SERVER_ENVIRONMENT
        )
    atexit.register(server.wait)
    atexit.register(server.kill)
    atexit.register(requests.close)
    return requests
