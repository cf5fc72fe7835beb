"""A process that imports tulle once, and forks for each command and daemon. ``lab.forking`` is its client.

Requests arrive on standard input, a socket. Each has three descriptors: the command's output, its errors, and
a socket for two replies, the process ID and then the exit status. The server exits when its input ends.
"""

import ctypes
import gc
import importlib
import json
import os
import pkgutil
import runpy
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NoReturn

_MAX_REQUEST = 1 << 18
_DAEMON = "tulle.daemon"
_libc = ctypes.CDLL(None, use_errno=True)
_execve = os.execve


class _BecomeDaemon(BaseException):
    """Takes the place of the ``execve`` with which a command becomes the daemon."""


def _import_tulle() -> None:
    gc.disable()
    os.environ["SSL_CERT_FILE"] = os.devnull  # as the daemon does before it imports aiohttp
    commands = pkgutil.walk_packages(importlib.import_module("tulle.cli").__path__, "tulle.cli.")
    for name in (f"{_DAEMON}.main", f"{_DAEMON}.startup", *(module.name for module in commands)):
        importlib.import_module(name)
    gc.freeze()


def _serve() -> tuple[dict[str, Any], list[int]]:
    """Returns only in a child, with its request and descriptors."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a lab may run commands while it cleans up after Ctrl-C
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with socket.socket(fileno=os.dup(0)) as requests:
        while True:
            request, descriptors, _, _ = socket.recv_fds(requests, _MAX_REQUEST, 3)
            if not request:
                os._exit(0)
            if os.fork() == 0:
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return json.loads(request), descriptors
            for descriptor in descriptors:
                os.close(descriptor)


def _report(child: int, replies: int) -> NoReturn:
    with suppress(ConnectionError):  # the test run has died, and its reaper ends the child
        os.write(replies, b"%d" % child)
        os.write(replies, b"%d" % os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    os._exit(0)


def _enter(namespaces: Sequence[str]) -> None:
    for descriptor in [os.open(path, os.O_RDONLY) for path in namespaces]:
        if _libc.setns(descriptor, 0) != 0:
            raise OSError(ctypes.get_errno(), f"cannot enter {namespaces}")
        os.close(descriptor)


def _set_environment(variables: Mapping[str, str]) -> None:
    os.environ.clear()
    os.environ.update(variables)


def _execve_unless_daemon(path: str, argv: list[str], variables: Mapping[str, str]) -> NoReturn:
    if _DAEMON not in argv:
        _execve(path, argv, variables)
    _set_environment(variables)
    raise _BecomeDaemon


def _run_tulle() -> None:
    from tulle.cli.main import main as run_command

    os.execve = _execve_unless_daemon  # type: ignore[assignment]  # tulle passes only these types
    with suppress(_BecomeDaemon):
        try:
            run_command()
        except SystemExit as ended:
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(int(ended.code or 0))  # freeing all modules would take longer than the command
    runpy.run_module(_DAEMON, run_name="__main__")


def main() -> None:
    _import_tulle()
    request, (output, errors, replies) = _serve()
    if child := os.fork():
        _report(child, replies)
    os.close(replies)
    for stream, descriptor in enumerate((os.open(os.devnull, os.O_RDONLY), output, errors)):
        os.dup2(descriptor, stream)
        os.close(descriptor)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.chdir(request["directory"])
    _enter(request["namespaces"])
    _set_environment(request["environment"])
    if request["patch_file"]:
        runpy.run_path(request["patch_file"])["patch_tulle"]()
    sys.argv = request["argv"]
    _run_tulle()


if __name__ == "__main__":
    main()
