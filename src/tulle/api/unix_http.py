"""Sends one HTTP request over a unix socket. Every CLI command loads this module, so it has few imports."""

import socket
import sys

DEFAULT_SOCKET = "/run/tulle/tulle.sock"
"""The control socket of the daemon."""
MAX_URL = 256 * 1024
"""The limit in bytes for a request's path and query. It fits the longest template of ``tulle report -f``,
even if each character is URL-quoted.
"""
URL_TOO_LONG = f"the request is too long (limit {MAX_URL} bytes); give fewer or shorter arguments"
_UCRED_SIZE, _PID_SIZE = 12, 4  # bytes of the kernel's ``struct ucred``, and of its first field


def peer_pid(connection: socket.socket) -> int:
    """The process at the other end of a unix socket. Raises OSError."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED_SIZE)
    return int.from_bytes(credentials[:_PID_SIZE], sys.byteorder)


def send_request(path: str, request: bytes, timeout: float | None) -> tuple[int, str]:
    """Send a complete HTTP/1.0 request, and return the response's status and text. Raises OSError.

    This avoids http.client, whose import would take a third of a command's start time. An HTTP/1.0 response
    is easy to read: it ends with the connection, and is not chunked.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        connection.settimeout(timeout)
        connection.connect(path)
        connection.sendall(request)
        with connection.makefile("rb") as stream:
            head, _, body = stream.read().partition(b"\r\n\r\n")
    first, *lines = head.decode("latin-1").split("\r\n")
    version, status, *_ = [*first.split(" "), ""]
    fields = dict(line.lower().split(": ", 1) for line in lines if ": " in line)
    complete = len(body) == int(fields.get("content-length", len(body)))
    if version not in ("HTTP/1.0", "HTTP/1.1") or len(status) != 3 or not status.isdecimal() or not complete:
        raise ConnectionError("the answer is incomplete")
    return int(status), body.decode(errors="replace")
