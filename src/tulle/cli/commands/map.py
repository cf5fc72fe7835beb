"""The command ``map``, which shows the cluster's map page in a browser.

It serves the page on a local port (``features.map.bridge``) until the user presses Ctrl-C.
"""

import asyncio
import os
import shlex
import shutil
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click

from tulle.cli.session import Session, inform, pass_session
from tulle.host.system.users import find_user


@click.command("map")
@pass_session
def show_map(session: Session) -> None:
    """Show the cluster in the browser.

    Prints a link, which works until you press Ctrl-C, and opens it if this machine has a desktop. To open it
    on another machine, run the printed ssh command there first.
    """
    session.client.get("map")  # fails with the reason if there is no daemon, or it may not be used
    with suppress(KeyboardInterrupt):
        asyncio.run(_serve(session.client.path_for_reading()))


async def _serve(path: str) -> None:
    from tulle.features.map.bridge import serve_page

    async with serve_page(path) as (link, single_use):
        inform(link)
        port = urlsplit(link).port
        assert port is not None
        browser = open_browser(single_use)
        if browser is None:
            inform(f"From another machine, first run there: {ssh_command(port)}")
        inform("The link works until you press Ctrl-C.")
        await asyncio.Event().wait()


def open_browser(address: str) -> subprocess.Popen[bytes] | None:
    """Open a page on the user's desktop, even under ``sudo``. Returns None if there is no desktop."""
    opener = shutil.which("xdg-open")
    has_desktop = os.environ.get("WAYLAND_DISPLAY") or os.environ.get("DISPLAY", "").startswith(":")
    if opener is None or not has_desktop:
        return None
    return subprocess.Popen(
        [opener, address],
        start_new_session=True,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        **_as_user(),
    )


def _as_user() -> dict[str, Any]:
    """The ``Popen`` arguments that run a process as the user who called ``sudo``. Browsers refuse root."""
    number = os.environ.get("SUDO_UID", "")
    if os.geteuid() != 0 or not number.isdecimal() or number == "0":
        return {}
    user = find_user(number)
    runtime = f"/run/user/{number}"
    own = {"HOME": user.home, "USER": user.name, "LOGNAME": user.name, "XDG_RUNTIME_DIR": runtime}
    bus = {"DBUS_SESSION_BUS_ADDRESS": f"unix:path={runtime}/bus"}
    return {
        "user": user.uid,
        "group": user.gid,
        "extra_groups": user.groups,
        "cwd": "/",
        "env": os.environ | own | bus,
    }


def ssh_command(port: int) -> str:
    """The ``ssh`` command with which users forward this port to their own machine."""
    # SSH_CONNECTION has the client's address and port, and then the server's.
    _, _, address, ssh_port = (_ssh_connection() or f"- - {socket.gethostname()} 22").split()
    user = os.environ.get("SUDO_USER") or find_user(str(os.getuid())).name
    other_port = [] if ssh_port == "22" else ["-p", ssh_port]
    return shlex.join(["ssh", *other_port, "-N", "-L", f"{port}:127.0.0.1:{port}", f"{user}@{address}"])


def _ssh_connection() -> str:
    """The value of SSH_CONNECTION; "" without SSH.

    ``sudo`` removes the variable, so it is also looked up in the environments of ancestor processes.
    """
    if (connection := os.environ.get("SSH_CONNECTION", "")).count(" ") == 3:
        return connection
    process = os.getppid()
    while process > 1:
        try:
            variables = Path(f"/proc/{process}/environ").read_bytes().split(b"\0")
            status = Path(f"/proc/{process}/stat").read_bytes()
        except OSError:
            return ""
        for variable in variables:
            name, _, value = variable.decode(errors="replace").partition("=")
            if name == "SSH_CONNECTION" and value.count(" ") == 3:
                return value
        process = int(status.rpartition(b")")[2].split()[1])  # the parent's pid
    return ""
