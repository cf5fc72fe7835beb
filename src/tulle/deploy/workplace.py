"""A temporary directory on a host, with the files of an installation and the script that undoes it."""

import secrets
from collections.abc import Generator
from contextlib import contextmanager, suppress

from tulle.deploy.ssh import FUNCTIONS, Failed, Shell

CLEANUP_TIMEOUT = 1800
"""Seconds after which a host cleans up by itself, because the connection to it broke for good."""


@contextmanager
def workplace(shell: Shell, undo: str = ":") -> Generator[str]:
    """Make a directory, and remove it at the end. ``undo`` becomes the script ``undo`` there, with
    ``$place``.

    If this process never removes the directory, the host does. Unless it is connected to others by then, it
    first runs that script. Raises Failed.
    """
    name = f"tulle-{secrets.token_hex(8)}"
    place = f"/tmp/{name}"
    start = f"""
        mkdir -m 700 {place}
        cat >{place}/undo <<'END'
{FUNCTIONS}
set -e
place={place}
{undo}
END
        cat >{place}/abandoned <<'END'
{FUNCTIONS}
is_connected || sh {place}/undo
rm -rf {place}
END
        systemd-run --quiet --unit={name} --on-active={CLEANUP_TIMEOUT} sh {place}/abandoned"""
    try:
        shell.run(start)
        yield place
    finally:
        with suppress(Failed):  # the connection is gone, which is reported
            shell.run(f"systemctl stop {name}.timer 2>/dev/null || true; rm -rf {place}")
