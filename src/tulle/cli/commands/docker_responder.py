"""The command ``docker-responder``, which tulle-docker.service runs so that Docker gets responses from
tulle's driver while no daemon runs.
"""

import os
import sys
from importlib import resources
from pathlib import Path

import click

from tulle.cli.session import Session, pass_session
from tulle.errors import UserError

PLUGIN = "/run/docker/plugins/tulle.sock"
LEASE = "docker-plugin.sock"


@click.command("docker-responder", hidden=True)
@pass_session
def docker_responder(session: Session) -> None:
    """Answer Docker's questions about tulle's networks while no daemon runs, on sockets from systemd."""
    if os.environ.get("LISTEN_PID") != str(os.getpid()):
        raise UserError("this command is for systemd: enable tulle-docker.socket")
    program = resources.files("tulle.runtimes.docker.plugin.socket") / "responder.py"
    lease = str(Path(session.socket).with_name(LEASE))
    os.execv(sys.executable, [sys.executable, "-ISE", str(program), PLUGIN, lease])
