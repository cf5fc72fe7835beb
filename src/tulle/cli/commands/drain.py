"""The command ``drain``, which keeps new connections away from a host.

The hidden command ``drain-at-shutdown`` is the ``ExecStop`` of tulle-drain.service.
"""

import subprocess
from collections.abc import Mapping
from typing import Any

import click

from tulle.cli.completion import complete_hosts
from tulle.cli.session import Session, inform, json_option, note, pass_session, say_result


@click.command()
@click.argument("host", required=False, shell_complete=complete_hosts)
@click.option("--undo", is_flag=True, help="Send new connections to the host again.")
@json_option()
@pass_session
def drain(session: Session, host: str | None, undo: bool, as_json: bool) -> None:
    """Take HOST, or this host, out of DNS answers, published ports and gateways, for maintenance.

    Open connections continue, and so does the last backend or gateway of a service. The drain lasts until
    --undo, even across restarts. A shutdown of the machine drains it until its next start.
    """
    if host == "":
        raise click.UsageError("the name of the host is empty; leave it out for this host")
    before = session.client.get_json("drains") if as_json else None
    result = session.client.post("drains", body={"host": host or "", "undo": undo})
    if as_json:
        say_result(session.client.get_json("drains") != before, result)
    else:
        _print_result(result)


@click.command("drain-at-shutdown", hidden=True)
@pass_session
def drain_at_shutdown(session: Session) -> None:
    """Drain this host until its next start if the machine shuts down; do nothing if only the daemon stops."""
    state = subprocess.run(["systemctl", "is-system-running"], capture_output=True, text=True, check=False)
    if state.stdout.strip() == "stopping":
        _print_result(session.client.post("drains", body={"for_shutdown": True}))


def _print_result(result: Mapping[str, Any]) -> None:
    inform(f"{result['host']} is {'drained' if result['drained'] else 'in service'}")
    for host, reason in result["unconfirmed"].items():
        note(f"warning: not in effect on {host}: {reason}")
