"""Starts the daemon's process for ``daemon run``: in the background, or in place of this process.

The process is ``python -m tulle.daemon``. It reads its flags as JSON from standard input, so that the
password is neither in its arguments nor in its environment.
"""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping
from typing import Any, NoReturn

from tulle.api.client import Client, NotRunning, Refused
from tulle.cli.session import note
from tulle.errors import UserError
from tulle.host.system.system_calls import memfd_create

TIMEOUT = 30.0
"""Seconds to wait until the daemon is ready."""

_POLL = 0.02


def arguments(socket: str) -> list[str]:
    """The command line of a daemon. It ends with the control socket, which tells several daemons apart."""
    return [sys.executable, "-P", "-m", "tulle.daemon", socket]


def start_daemon(flags: Mapping[str, Any], client: Client, log: str, secret: str, warn: bool = True) -> None:
    """Start the daemon in the background, and wait until it is ready.

    ``log``: the path of its log file. ``secret``: the name of an environment variable that the daemon must
    not inherit. ``warn``: print the daemon's warnings. If the daemon exits, raises UserError with its
    message.
    """
    with _open_log(log) as log_file:
        child = subprocess.Popen(
            arguments(client.path),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log_file,
            env=_environment(secret),
            start_new_session=True,
        )
    assert child.stdin is not None
    assert child.stdout is not None
    with child.stdin, child.stdout:
        child.stdin.write(json.dumps({"flags": dict(flags), "background": True}).encode())
        child.stdin.close()
        try:
            # Treat a caller's timeout (SIGTERM) and a closed terminal (SIGHUP) like Ctrl-C.
            for number in (signal.SIGTERM, signal.SIGHUP):
                if signal.getsignal(number) is signal.SIG_DFL:
                    signal.signal(number, signal.default_int_handler)
            _wait_ready(child, client, log)
            for warning in client.get_json("report")["Warnings"] if warn else ():
                note(f"warning: {warning}")
        except KeyboardInterrupt:
            _interrupt(child)
            raise


def _interrupt(child: subprocess.Popen[bytes]) -> None:
    """Stop a starting daemon, because this command was interrupted. The daemon undoes its start."""
    child.send_signal(signal.SIGINT)
    try:
        child.wait(TIMEOUT)
    except subprocess.TimeoutExpired:
        _detach(child)
        note(f"the daemon (process {child.pid}) is still undoing its start, and exits after that")


def wait_until_exited(client: Client, pid: int | None) -> None:
    """Wait until the daemon has stopped. Raises UserError."""
    if not client.wait_until_exited(pid):
        who = f"process {pid}" if pid else "the daemon"
        raise UserError(f"{who} has not stopped yet; its log may say why")


def exec_daemon(flags: Mapping[str, Any], socket: str, secret: str) -> NoReturn:
    """Replace this process by the daemon, which then logs to standard error."""
    handle = memfd_create("tulle-flags")
    os.write(handle, json.dumps({"flags": dict(flags), "background": False}).encode())
    os.lseek(handle, 0, os.SEEK_SET)
    os.dup2(handle, 0)
    sys.stdout.flush()
    sys.stderr.flush()
    os.execve(sys.executable, arguments(socket), _environment(secret))


def _environment(secret: str) -> dict[str, str]:
    """The daemon's environment: without the variable ``secret``, and without this machine's CA certificates.

    ``aiohttp`` reads all CA certificates when it is imported (``_SSL_CONTEXT_VERIFIED`` in aiohttp 3.14's
    connector.py), which takes a fifth of the daemon's start time. The daemon does not need them, because the
    Docker API proxy has its own options for certificates.
    """
    inherited = {name: value for name, value in os.environ.items() if name != secret}
    return inherited | {"SSL_CERT_FILE": os.devnull}


def _open_log(path: str) -> Any:
    directory = os.path.dirname(path)
    try:
        os.makedirs(directory, mode=0o700, exist_ok=True)
        return open(path, "ab", opener=lambda name, mode: os.open(name, mode, 0o600))
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        hint = "; run this command as root" if isinstance(error, PermissionError) else ""
        raise UserError(f"cannot write to the state directory {directory}: {reason}{hint}") from None


def _wait_ready(child: subprocess.Popen[bytes], client: Client, log: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        if child.poll() is not None:
            raise UserError(_final_message(child, log))
        try:
            if client.pid() == child.pid:  # otherwise another daemon, started concurrently, has the socket
                client.get("status")
                _detach(child)
                return
        except NotRunning:
            pass
        except Refused as error:
            if error.status != 503:  # 503: it is not ready yet
                raise
        time.sleep(_POLL)
    _detach(child)
    raise UserError(
        f"the daemon is still not ready after {TIMEOUT:.0f} s; it continues to start, and its log is {log}"
    )


def _detach(child: subprocess.Popen[bytes]) -> None:
    """Let the daemon outlive this process. The fake return code prevents a warning from ``subprocess``."""
    child.returncode = 0


def _final_message(child: subprocess.Popen[bytes], log: str) -> str:
    """Why the daemon has exited. It writes that to its standard output."""
    assert child.stdout is not None
    words = child.stdout.read().decode(errors="replace").strip()
    return words or f"the daemon exited with status {child.returncode}; its log is {log}"
