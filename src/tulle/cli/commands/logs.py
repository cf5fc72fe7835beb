"""The command ``logs``, which prints the daemon's log from the journal or from its log file."""

import os
import subprocess
from pathlib import Path

import click

from tulle.cli.service import service, systemctl
from tulle.cli.session import Session, pass_session
from tulle.errors import UserError
from tulle.host.system.paths import path_exists


@click.command()
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines.")
@click.option(
    "-n",
    "--tail",
    "lines",
    type=click.IntRange(0),
    default=200,
    metavar="N",
    help="Start with the last N lines.  [default: 200]",
)
@pass_session
def logs(session: Session, follow: bool, lines: int) -> int:
    """Print the log of the daemon: the journal of the service, or tulle.log in the state directory."""
    file = Path(session.state_dir, "tulle.log")
    if service.manages(session) and not _is_run_by_hand(session, file):
        command = ["journalctl", "--no-pager", "--unit", "tulle", f"--lines={lines}"]
        follow_option = "--follow"
    elif path_exists(file):
        command = ["tail", "-n", str(lines), str(file)]
        follow_option = "-F"  # even across log rotations
    else:
        raise UserError(f"there is no {file}; a daemon in the foreground logs to its standard error", 404)
    if follow:
        command.insert(1, follow_option)
    return 1 if subprocess.run(command, check=False).returncode else 0


def _is_run_by_hand(session: Session, file: Path) -> bool:
    """Whether the daemon logs to this file, because a user started it instead of systemd.

    If no daemon runs, an existing file is taken as the log, unless the service is in use.
    """
    if not os.path.exists(file) or service.runs_daemon(session):
        return False
    return session.client.is_running() or not systemctl.is_in_use()
