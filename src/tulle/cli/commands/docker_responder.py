"""The hidden command ``docker-responder``, which tulle-docker.service runs.

It replaces this process by ``responder.py``, which responds to Docker's calls to tulle's network driver while
no daemon runs.
"""

import os
import sys
from importlib import resources
from pathlib import Path

import click

from tulle.cli.session import Session, pass_session
from tulle.errors import UserError

PLUGIN = "/run/docker/plugins/tulle.sock"
"""The socket on which Docker calls the driver."""
LEASE = "docker-plugin.sock"
"""A socket beside the control socket, over which a daemon borrows ``PLUGIN`` from the responder."""


@click.command("docker-responder", hidden=True)
@pass_session
def docker_responder(session: Session) -> None:
    """Answer Docker's questions about tulle's networks while no daemon runs, on sockets from systemd."""
    if os.environ.get("LISTEN_PID") != str(os.getpid()):  # systemd's socket activation sets it
        raise UserError("this command is for systemd: enable tulle-docker.socket")
    program = resources.files("tulle.runtimes.docker.plugin.socket") / "responder.py"
    lease = str(Path(session.socket).with_name(LEASE))
    # -ISE: only the standard library, regardless of the environment.
    os.execv(sys.executable, [sys.executable, "-ISE", str(program), PLUGIN, lease])
