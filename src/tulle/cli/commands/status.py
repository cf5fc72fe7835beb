"""The commands ``status``, ``report``, ``ps`` and ``version``."""

import json
import sys
from collections.abc import Sequence
from typing import Any

import click

from tulle import __version__
from tulle.api.client import Client, NotRunning, Refused
from tulle.cli.commands.health_check import health_check
from tulle.cli.commands.host_names import names_by_label
from tulle.cli.completion import complete_containers, complete_problem_codes
from tulle.cli.plain_status import may_have_pending_options
from tulle.cli.program_name import WEAVE
from tulle.cli.session import (
    Session,
    checked,
    json_option,
    may_be_missing,
    note,
    pass_session,
    say,
    say_json,
    say_raw,
)
from tulle.errors import UserError
from tulle.networks.container_reference import EXPOSED_HOST, parse_container

VIEWS = {
    "targets": ("Router", "Targets"),
    "connections": ("Router", "Connections"),
    "peers": ("Router", "Peers"),
    "dns": ("DNS",),
    "ipam": ("IPAM",),
    "groups": ("Router", "MulticastInterests"),
    "members": ("Members",),
}
"""The views of ``status``, each with the path of keys to its part of the JSON report."""


@click.command()
@click.argument("view", required=False, type=click.Choice(list(VIEWS), case_sensitive=False))
@json_option()
@click.option(
    "--check", is_flag=True, help="Print one line. Exit status 0: no problems; 1: problems; 2: not working."
)
@click.option(
    "--ignore",
    metavar="CODE",
    multiple=True,
    shell_complete=complete_problem_codes,
    help="With --check: ignore problems with this code, such as host-drained. Can be repeated.",
)
@click.option("-v", "--verbose", is_flag=True, help="Show the details too, as without a terminal.")
@pass_session
def status(
    session: Session, view: str | None, as_json: bool, check: bool, ignore: tuple[str, ...], verbose: bool
) -> int | None:
    """Show a summary, and the problems of all hosts with their remedies; or one table.

    --check and the exit status describe only this host.

    targets: addresses that this host connects to; connections: this host's, with their transports; peers: the
    connections of all hosts; dns: DNS records; ipam: each host's address ranges; groups: multicast groups and
    their members; members: host keys, including revoked keys.
    """
    if check:
        if view is not None:
            raise click.UsageError("--check takes no view")
        return health_check(session.client, ignore, lambda error: _explained(session, error), as_json)
    if ignore:
        raise click.UsageError("--ignore needs --check")
    try:
        _show_status(session, view, as_json, verbose)
    except NotRunning as error:
        raise NotRunning(_explained(session, error)) from None
    if not (view or as_json) and may_have_pending_options(session.socket):
        _note_pending_options(session)
    return None


def _note_pending_options(session: Session) -> None:
    """Print a note if the service's settings have options that its running daemon does not use yet."""
    from tulle.cli.service.service_settings import pending_options

    try:
        names = ", ".join(f"--{field.replace('_', '-')}" for field in pending_options(session))
    except UserError as error:
        note(f"note: {error}")
        return
    if names:
        note(f"note: a saved change of {names} is not in effect yet; run `systemctl restart tulle`")


def _explained(session: Session, error: UserError) -> str:
    """The error's text. If the daemon is not running and systemd knows why, that reason instead."""
    from tulle.cli.service.service_failure import why_not_running

    reason = why_not_running(session) if isinstance(error, NotRunning) else ""
    return reason or str(error)


def _show_status(session: Session, view: str | None, as_json: bool, verbose: bool) -> None:
    if not as_json:
        url_path = ["status", view] if view else ["status"]
        query = _columns(session) | _scope(session, view)
        if not (view or verbose) and sys.stdout is not None and sys.stdout.isatty():
            query["details"] = "false"  # only on a terminal: scripts rely on the details
        text = session.client.request("GET", url_path, query).text
        if view == "members" and not text:
            note("note: hosts have keys only in an encrypted cluster")
        say(text)
        return
    part: Any = json.loads(session.client.request("GET", ["report"], _scope(session, view)).text)
    for key in VIEWS[view] if view else ():
        part = part[key]
    say_json(part)


def _scope(session: Session, view: str | None) -> dict[str, str | Sequence[str]]:
    """The query that adds the problems of all hosts to the summary. Not for ``weave``, as in Weave Net."""
    return {} if view or session.personality is WEAVE else {"all": "true"}


def _columns(session: Session) -> dict[str, str | Sequence[str]]:
    """The query that selects Weave Net's columns, if the command runs as ``weave``."""
    return {"columns": "weave"} if session.personality is WEAVE else {}


@click.command()
@click.option("-f", "--format", "template", metavar="TEMPLATE", help="A Go template.")
@click.option("--json", is_flag=True, expose_value=False, help="Print JSON (the default).")
@pass_session
def report(session: Session, template: str | None) -> None:
    """Print the complete state as JSON, or with a template.

    Templates can use fields, variables, range, if, with, and functions, among them json, index, len and
    printf: tulle report -f '{{range .Router.Peers}}{{.NickName}} {{end}}'
    """
    if template is None:
        say(session.client.get("report"))
    else:
        say_raw(_filled_in(session.client, template))


def _filled_in(client: Client, template: str) -> str:
    """Let the daemon render a Go template. An invalid template is a usage error."""
    try:
        return client.get("report", format=template)
    except Refused as error:
        if error.status == 400:
            raise click.UsageError(str(error), click.get_current_context()) from None
        raise


@click.command()
@click.argument("containers", nargs=-1, metavar="[CONTAINER...]", shell_complete=complete_containers)
@json_option()
@pass_session
def ps(session: Session, containers: tuple[str, ...], as_json: bool) -> None:
    """List the containers on this host: ID, MAC address, IP addresses and name.

    The rows have no header, for scripts; `container ls` prints a table. After `daemon expose`, this host has
    a row too.
    """
    for container in containers:
        if container != EXPOSED_HOST:
            checked(parse_container, container)
    accept = "application/json" if as_json else "*/*"
    query = {"container": containers, **_columns(session)}
    text = "[]" if as_json else ""
    with may_be_missing(session):  # as ``weave``, a 404 only prints a note, and the result stays empty
        text = session.client.request("GET", ["ps"], query, accept=accept).text
    if containers and text in ("", "[]"):
        note(f"note: nothing is attached here by this name: {', '.join(containers)}")
    if as_json:
        say_json(json.loads(text))
    else:
        say(text)


@click.command()
@json_option()
@pass_session
def version(session: Session, as_json: bool) -> None:
    """Print the versions of this program, the running daemon and all other hosts."""
    daemon_version, why_no_version = None, "not running"
    others, short_names = [], {}  # a short name replaces "PEER_ID(HOST_NAME)" if the host name is unique
    try:
        report = session.client.get_json("report")
        daemon_version, own_id = report["Version"], report["Router"]["Name"]
        others = [peer for peer in report["Router"]["Peers"] if peer["Name"] != own_id]
        short_names = names_by_label(report)
    except NotRunning:
        pass
    except UserError as error:
        why_no_version = f"unknown: {error}"
    if as_json:
        hosts = {peer["Name"]: peer.get("TulleVersion") or None for peer in others}
        say_json({"command": __version__, "daemon": daemon_version, "peers": hosts})
        return
    say(f"{session.personality.command} {__version__}")
    say(f"daemon {daemon_version or why_no_version}")
    from tulle.report.schema import label

    for peer in others:
        host = label(peer["Name"], peer["NickName"])
        say(f"{short_names.get(host, host)} {peer.get('TulleVersion') or 'unknown'}")
