"""A fast path for ``tulle status`` and ``tulle status VIEW`` without options, which are run most often.

It sends the request itself, without click and the other modules of the CLI, whose import takes two thirds of
a command's time. If anything is unusual, it gives up, and ``main`` runs the full CLI.
"""

import os
import sys

from tulle.api.unix_http import DEFAULT_SOCKET, send_request

TIMEOUT = 10.0
"""Timeout in seconds. After that, the full CLI retries the request and waits longer."""
_SETTINGS = "/etc/default/tulle"


def plain_status(program: str, arguments: list[str]) -> int | None:
    """Print the status, and return the exit status.

    None: the caller must run the full CLI, which handles all other arguments and explains errors.
    """
    if arguments[:1] != ["status"] or len(arguments) > 2 or not "".join(arguments).isalpha():
        return None
    if os.path.basename(program) == "weave" or sys.stdout is None:
        return None
    query = ""
    if len(arguments) == 1:
        query = "?all=true&details=false" if sys.stdout.isatty() else "?all=true"
    request = f"GET /{'/'.join(arguments)}{query} HTTP/1.0\r\nHost: tulle\r\n\r\n"
    try:
        path = os.environ.get("TULLE_SOCKET") or DEFAULT_SOCKET
        if len(arguments) == 1 and may_have_pending_options(path):  # the full CLI prints a note about them
            return None
        status, text = send_request(path, request.encode(), TIMEOUT)
    except OSError:
        return None
    if status >= 400:
        return None
    try:
        sys.stdout.write(text)
        sys.stdout.flush()
    except OSError as error:
        from tulle.cli.command_line import failed

        return failed("tulle", error)
    return 0


def may_have_pending_options(socket: str) -> bool:
    """Whether the settings file has changed since the service's daemon created its socket.

    The daemon may then run with outdated options. False for users other than root, who cannot read the file.
    """
    try:
        is_newer = os.path.getctime(_SETTINGS) > os.path.getmtime(socket)
    except OSError:  # no service, or no daemon
        return False
    return is_newer and socket == DEFAULT_SOCKET and not os.geteuid()
