"""A temporary directory on a host, with the files of an installation and the script that undoes it."""

import secrets
from collections.abc import Generator
from contextlib import contextmanager, suppress

from tulle.deploy.ssh import FUNCTIONS, Failed, Shell

CLEANUP_TIMEOUT = 1800
"""Seconds after which a host cleans up by itself, because the connection to it broke for good."""
LATEST = "/run/tulle-deploy"
"""A link to the most recent directory. An earlier attempt must not undo the work of a later attempt."""


@contextmanager
def workplace(shell: Shell, undo: str = ":") -> Generator[str]:
    """Make a temporary directory on the host, yield its path, and remove it at the end. Raises Failed.

    The shell commands in ``undo`` become the script ``undo`` in that directory, whose path they have as
    ``$place``.

    If the connection breaks, a timer on the host runs the undo script, and then removes the directory. The
    timer skips the script if the host has joined or started a cluster by then, or if a later attempt has
    created another directory.
    """
    name = f"tulle-{secrets.token_hex(8)}"
    place = f"/tmp/{name}"
    remove = f"[ ! {LATEST} -ef {place} ] || rm {LATEST}; rm -rf {place}"
    start = f"""
        mkdir -m 700 {place}
        ln -sfn {place} {LATEST}
        cat >{place}/undo <<'END'
{FUNCTIONS}
set -e
place={place}
{undo}
END
        cat >{place}/abandoned <<'END'
{FUNCTIONS}
[ ! {LATEST} -ef {place} ] || is_set_up_since {place}/undo || sh {place}/undo
{remove}
END
        systemd-run --quiet --unit={name} --on-active={CLEANUP_TIMEOUT} sh {place}/abandoned"""
    try:
        shell.run(start)
        yield place
    finally:
        with suppress(Failed):  # the connection is gone; the caller reports that, and the timer cleans up
            shell.run(f"systemctl stop {name}.timer 2>/dev/null || true; {remove}")
