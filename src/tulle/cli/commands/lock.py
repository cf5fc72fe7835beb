"""The command ``cluster encrypt``, which encrypts a running unauthenticated cluster. The API calls it "lock".

The command asks the daemon for a preview of the members, lets the user confirm it, sends the real request,
and waits until the daemons have restarted with encryption.
"""

import sys
import time
from typing import Any

import click

from tulle.api.client import Client
from tulle.cli.flags import as_one_text
from tulle.cli.session import Session, inform, json_option, list_option, note, pass_session, say_result
from tulle.errors import UserError

PAUSE = 0.2
"""Seconds between polls."""
RECONNECT_TIMEOUT = 30.0
"""Seconds in which the hosts should reconnect."""


@click.command()
@click.option("--yes", is_flag=True, help="Do not ask.")
@list_option("--without", metavar="HOST", help="Do not make HOST a member. Repeatable.")
@click.option("--force", is_flag=True, help="Even if that disconnects hosts that cannot be members.")
@click.option(
    "--trusted-subnets",
    multiple=True,
    callback=as_one_text,
    metavar="CIDR,...",
    help="Hosts in these subnets exchange container traffic unencrypted. Repeatable.",
)
@json_option()
@pass_session
def lock(
    session: Session,
    yes: bool,
    without: tuple[str, ...],
    force: bool,
    trusted_subnets: str | None,
    as_json: bool,
) -> None:
    """Encrypt a running, unauthenticated cluster. Afterwards only hosts that you add or invite can join.

    Containers stay connected. Every host that is in the cluster now becomes a member, so the command lists
    them and asks. This host becomes the most senior member, which can revoke all others. Hosts that are off
    follow when they return.
    """
    terms = {"without": without, "force": force, "trusted_subnets": trusted_subnets or ""}
    preview = session.client.post("lock", body={**terms, "preview": True})
    if not yes:
        _confirm(preview)
    # The daemon refuses the request if another host has joined since the preview.
    terms["expected"] = [member["name"] for member in preview["members"]]
    locked = session.client.post("lock", body=terms)
    wait_until_encrypted(session.client, sum(not member["off"] for member in locked["members"]))
    if as_json:
        say_result(True, locked)
    else:
        inform("the cluster is encrypted; `tulle host add` and `tulle host invite` admit further hosts")


def _confirm(preview: Any) -> None:
    """List the hosts, and ask for confirmation. Raises UserError without a terminal."""
    note("these hosts become members, who can read and send all traffic:")
    for host in preview["members"]:
        state = "off, follows when it returns" if host["off"] else host["address"] or "this host"
        note(f"  {host['nickname'] or host['name']}  {state}")
    for title, hosts in (
        ("cannot be members", preview["outside"]),
        ("left outside", preview["left_out"]),
        ("no encrypted traffic passes between", preview["blocked"]),
    ):
        if hosts:
            note(f"{title}:")
            for line in hosts:
                note(f"  {line}")
    if not sys.stdin.isatty():
        raise UserError("nothing was changed: without a terminal, --yes encrypts the cluster")
    if not click.confirm("encrypt the cluster?", err=True):
        raise UserError("nothing was changed")


def wait_until_encrypted(client: Client, members: int) -> None:
    """Wait until this host is encrypted, and has routes to ``members`` hosts, including itself.

    After a timeout, raises UserError if this host is not encrypted, and otherwise only prints a note.
    """
    deadline, is_encrypted = time.monotonic() + RECONNECT_TIMEOUT, False
    while time.monotonic() < deadline:
        time.sleep(PAUSE)
        try:
            router = client.get_json("report")["Router"]
        except UserError:  # the daemon is restarting
            continue
        is_encrypted = router["Encryption"]
        if is_encrypted and len(router["UnicastRoutes"] or ()) >= members:
            return
    if not is_encrypted:
        raise UserError("the daemon has not restarted with encryption; see `tulle status` and `tulle logs`")
    note("not all hosts are back yet; `tulle status` says which")
