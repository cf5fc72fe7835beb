"""The client with which CLI commands call the daemon's API over the control socket.

Every command loads this module, so it has few imports, and defers those that are rarely needed.
"""

import json
import os
import select
import socket
import time
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from tulle.api.unix_http import DEFAULT_SOCKET, MAX_URL, URL_TOO_LONG, peer_pid, send_request
from tulle.errors import UserError
from tulle.host.system.system_calls import pidfd_open
from tulle.kubernetes_remedies import DAEMON_PODS

TIMEOUT = 30.0
"""Timeout in seconds, except for requests that may wait without limit."""


class NotRunning(UserError):
    """No daemon responds on the control socket."""


class Refused(UserError):
    """The daemon responded with this error."""


class Response(NamedTuple):
    """The response to a successful request."""

    status: int
    text: str


class Client:
    """Sends requests to the daemon with this control socket. All methods raise UserError."""

    def __init__(self, path: str, command: str = "tulle") -> None:
        self.path = path
        self._command = command  # "tulle" or "weave", for advice in errors

    def get(self, *steps: str, wait: bool = False, timeout: float = TIMEOUT, **query: str) -> str:
        """GET a path, and return the response's text. The arguments are as for ``request``."""
        return self.request("GET", steps, query, wait=wait, timeout=timeout).text

    def get_json(self, *steps: str, **query: str) -> Any:
        """GET a path and return the JSON document."""
        return json.loads(self.request("GET", steps, query, accept="application/json").text)

    def post(
        self, *steps: str, body: Mapping[str, Any] | None = None, wait: bool = False, **query: str
    ) -> Any:
        """POST a JSON body, and return the JSON response; None if it is empty."""
        text = self.request("POST", steps, query, body, wait=wait).text
        return json.loads(text) if text else None

    def request(
        self,
        method: str,
        steps: Sequence[str],
        query: Mapping[str, str | Sequence[str]] | None = None,
        body: Mapping[str, Any] | None = None,
        *,
        wait: bool = False,
        accept: str = "*/*",
        timeout: float = TIMEOUT,
    ) -> Response:
        """Send a request. Raises ``Refused`` for a response with an error status.

        ``steps`` are the path's segments, not yet URL-quoted. ``wait``: wait for the response without a
        timeout.
        """
        target = "/" + "/".join(quote(step, safe=":", errors="surrogateescape") for step in steps)
        if query:
            target += "?" + urlencode(query, doseq=True, errors="surrogateescape")
        if len(target) > MAX_URL:
            raise UserError(URL_TOO_LONG)
        payload = b"" if body is None else json.dumps(body).encode()
        head = (
            f"{method} {target} HTTP/1.0\r\nHost: tulle\r\nAccept: {accept}\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(payload)}\r\n\r\n"
        )
        path = self.path_for_reading() if method == "GET" else self.path
        try:
            response = Response(*send_request(path, head.encode() + payload, None if wait else timeout))
        except OSError as error:
            raise self._unreachable(error, timeout) from None
        if response.status >= 400:
            text = response.text.strip() or f"the daemon answered with status {response.status}"
            raise Refused(text, response.status)
        return response

    def path_for_reading(self) -> str:
        """The socket for GET requests: the first of these that applies.

        1. The control socket, if this user may use it.
        2. The read-only socket of ``--status-group``, if this user may use it.
        3. If the default control socket does not exist: the socket of a daemon that runs in a container, such
           as a Docker plugin.
        4. The control socket, so that the request fails with the usual error.
        """
        if os.access(self.path, os.W_OK):
            return self.path
        from tulle.api.listen import status_socket

        read_only = status_socket(self.path)
        if os.access(read_only, os.W_OK):
            return read_only
        if self.path == DEFAULT_SOCKET and not os.path.exists(self.path):
            from tulle.api import single_instance

            contained = single_instance.find()
            return contained.socket if contained and contained.socket else self.path
        return self.path

    def is_running(self) -> bool:
        return self.pid() is not None

    def wait_until_exited(self, pid: int | None, timeout: float = TIMEOUT) -> bool:
        """Wait until the daemon's process has exited. Returns False after a timeout.

        If ``pid`` is None or 0, wait until the control socket refuses connections instead.
        """
        if pid:
            try:
                handle = pidfd_open(pid)
            except ProcessLookupError:
                return True
            try:
                waiting = select.poll()
                waiting.register(handle, select.POLLIN)
                return bool(waiting.poll(timeout * 1000))
            finally:
                os.close(handle)
        deadline = time.monotonic() + timeout
        while self.is_running():
            if time.monotonic() > deadline:
                return False
            time.sleep(0.05)
        return True

    def pid(self) -> int | None:
        """The process id of the daemon; None: no daemon responds; 0: it is in another PID namespace."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
            probe.settimeout(TIMEOUT)
            try:
                probe.connect(self.path)
            except FileNotFoundError, ConnectionRefusedError, NotADirectoryError:
                return None
            except OSError as error:
                raise self._unreachable(error) from None
            return peer_pid(probe)

    def _unreachable(self, error: Exception, timeout: float = TIMEOUT) -> UserError:
        """Translate an error of the socket into a message with advice."""
        if isinstance(error, (FileNotFoundError, ConnectionRefusedError, NotADirectoryError)):
            from tulle.api import single_instance

            elsewhere = single_instance.find()
            if elsewhere is not None and elsewhere.socket not in (None, self.path):
                return NotRunning(f"nothing answers on {self.path}, but {elsewhere}; give its --socket")
            advice = (
                "start it with `tulle up`, or without systemd with `tulle daemon run`; a new host needs"
                " `tulle init` or `tulle join`"
            )
            if self._command != "tulle":
                advice = f"start it with `{self._command} launch`, or `systemctl start tulle` for a service"
            if in_daemon_pod():
                advice = f"the log of its pod says why: see {DAEMON_PODS}"
            return NotRunning(f"the daemon is not running (nothing answers on {self.path}); {advice}")
        if isinstance(error, PermissionError):
            return UserError(
                f"only root may use {self.path}; run this command as root (`tulle set --status-group` allows"
                " others to read the status)"
            )
        if isinstance(error, TimeoutError):
            return UserError(f"the daemon did not answer within {timeout:.0f} s; see its log")
        if isinstance(error, OSError) and error.strerror and not isinstance(error, ConnectionError):
            return UserError(f"cannot connect to the daemon at {self.path}: {error.strerror.lower()}")
        return UserError("the daemon exited or failed before it answered; see its log")


def in_daemon_pod() -> bool:
    """Whether this command runs in a pod of tulle's DaemonSet."""
    return os.environ.get("TULLE_KUBERNETES", "").lower() in ("1", "true", "yes", "on")
