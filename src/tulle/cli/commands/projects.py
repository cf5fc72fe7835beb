"""The commands ``project ls``, ``claim`` and ``release``, which show and change Compose projects' claims.

A claim says which host owns a service's data, which project owns a published port, or which host uses a
generic project name such as "app". This module also has the warnings about data for the commands that remove
a host.

In the daemon's responses, a claim is a ``ClaimReport`` (``features/claims/commands.py``). Its fields include:

- ``service``: "" unless the claim is on data.
- ``detail``: the data's mounts, the port, or the project's directory.
- ``lost``: the claim's host has left the cluster with the data.
- ``needed``: this host has the data, and other hosts have the project.
"""

import sys
from typing import Any

import click

from tulle.api.client import Client
from tulle.cli.session import (
    Session,
    inform,
    json_option,
    note,
    pass_session,
    say,
    say_json,
    say_result,
    say_table,
)
from tulle.control_characters import shell_word
from tulle.errors import UserError


@click.command()
@json_option()
@pass_session
def list_services(session: Session, as_json: bool) -> None:
    """List the Compose services of all hosts, including stopped ones, and the host that owns each one's data.

    A second table has the other claims: published ports, and generic project names such as "app".
    """
    response = session.client.get_json("claims") | session.client.get_json("services")
    if as_json:
        say_json(response)
        return
    owners = {(claim["project"], claim["service"]): claim for claim in response["claims"]}
    rows = [
        (
            row["project"],
            row["service"],
            ", ".join(row["hosts"]) or "-",
            row["state"],
            f"{row['ready']}/{row['replicas']}",
            ", ".join(row["images"]) or "-",
            _data(row, owners.get((row["project"], row["service"]))),
        )
        for row in response["services"]
    ]
    say_table([("PROJECT", "SERVICE", "HOSTS", "STATE", "READY", "IMAGE", "DATA"), *rows])
    others = [
        (
            claim["project"] or "-",
            claim["host"] + _state_of_host(claim),
            f"port {claim['detail']}" if claim["kind"] == "port" else claim["detail"] or "-",
        )
        for claim in response["claims"]
        if not claim["service"]
    ]
    if others:
        say("\n")
        say_table([("PROJECT", "HOST", "CLAIMED"), *others])


def _data(row: dict[str, Any], claim: dict[str, Any] | None) -> str:
    """The text of the DATA column: a service's data, and the hosts that own it."""
    if claim is None or not row["owners"]:
        return "-"
    return f"{row['data']} on {', '.join(row['owners'])}{_state_of_host(claim)}"


def _state_of_host(claim: dict[str, Any]) -> str:
    if claim.get("lost"):
        return " (left; the data is lost)"
    return "" if claim["reachable"] else " (unreachable)"


def note_lost_data(session: Session) -> None:
    """List the data whose hosts have left the cluster, after a command that removes a host."""
    for lost in _claims_with("lost", session.client):
        note(f"{_warning(lost)} was on {lost['host']}, so no host starts that service now; {_remedies(lost)}")


def data_that_would_leave(client: Client) -> list[str]:
    """A warning for each service whose data other hosts need, before this host leaves the cluster."""
    return [
        f"{_warning(claim)} leaves the cluster with this host, so no other host starts that service. To keep"
        f" it, run `tulle project move {_subject(claim)} SSH_TARGET` before you leave. Otherwise,"
        f" {_remedies(claim)}"
        for claim in _claims_with("needed", client)
    ]


def _claims_with(flag: str, client: Client) -> list[dict[str, Any]]:
    """The claims whose boolean field ``flag`` is true."""
    try:
        return [claim for claim in client.get_json("claims")["claims"] if claim.get(flag)]
    except UserError:  # no daemon runs, or it is a Kubernetes node's, which has no claims
        return []


def _warning(claim: dict[str, Any]) -> str:
    """The start of a warning, which the caller continues with a verb."""
    return f"warning: the data of {claim['service']} of {claim['project']} ({claim['detail']})"


def _remedies(claim: dict[str, Any]) -> str:
    return (
        f"restore it on a host, and run `tulle project claim {_subject(claim)}` there; or run `tulle project"
        f" release {_subject(claim)}` to start without it"
    )


def _subject(claim: dict[str, Any]) -> str:
    """The arguments PROJECT SERVICE for a command line."""
    return f"{shell_word(claim['project'])} {shell_word(claim['service'])}"


@click.command()
@click.argument("project")
@click.argument("services", nargs=-1, metavar="[SERVICE]...")
@click.option(
    "--port",
    "ports",
    multiple=True,
    metavar="PORT",
    help="Give this published port to the project, such as 443 or 53/udp. Can be repeated.",
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask, even if this host has no files of a service.")
@json_option()
@pass_session
def claim(
    session: Session,
    project: str,
    services: tuple[str, ...],
    ports: tuple[str, ...],
    yes: bool,
    as_json: bool,
) -> None:
    """Make this host the owner of each SERVICE of a Compose PROJECT, even if its owner is unreachable.

    This copies no data. The previous owner's copy is outdated from then on, and the containers that still use
    it lose their DNS names and their connections. On a terminal, the command asks first if the service runs
    there and has no files here.

    With --port, the project that has the port keeps serving it until PROJECT has a ready backend.

    Without either, confirm that a project with a generic name is the same project as on the other hosts.
    """
    body = {"project": project, "services": services, "ports": ports}
    on_terminal = (stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))
    if services and not yes and all(on_terminal):
        _confirm_empty_start(session.client.post("claims", body=body | {"preview": True}))
    result = session.client.post("claims", body=body)
    if as_json:
        say_result(result["changed"], {"previous": result["previous"]})
        return
    if services:
        inform(f"this host owns {', '.join(services)} of {project}")
    if ports:
        inform(f"{project} owns port {', '.join(ports)}")
    if not services and not ports:
        inform(f"{project} can start here")
    # ``previous`` has the claims that this command has ended. ``readers`` mount the data that has moved.
    for loser in sorted({each["project"] for each in result["previous"] if each["kind"] == "port"}):
        inform(f"{loser or 'the present container'} keeps serving until {project} has a ready backend")
    for previous in (each for each in result["previous"] if each["kind"] != "port"):
        service, host = previous["service"], previous["host"]
        if previous["reachable"]:
            inform(f"{host} no longer serves {service}; its data stays there, and was not copied")
        elif not previous.get("lost"):
            note(
                f"warning: {host} is unreachable, and may serve {service} to its own clients until it is back"
            )
    for reader in result.get("readers", ()):
        note(f"warning: {reader} mounts the outdated copy; start that service here instead")


def _confirm_empty_start(preview: dict[str, Any]) -> None:
    """Ask for confirmation if the claim would cut off a running service whose data this host does not have.

    Raises UserError if the user declines.
    """
    without_files_here = preview["empty"]  # only services that run elsewhere
    losers = [each for each in preview["previous"] if each["service"] in without_files_here]
    for loser in losers:
        note(f"{loser['service']} runs on {loser['host']} ({loser['detail']}), and has no files here")
    if losers and not click.confirm("cut it off, and continue with empty data?", err=True):
        raise UserError("nothing was changed")


@click.command()
@click.argument("project")
@click.argument("services", nargs=-1, metavar="[SERVICE]...")
@click.option(
    "--port",
    "ports",
    multiple=True,
    metavar="PORT",
    help="Free this published port of the project, such as 443 or 53/udp. Can be repeated.",
)
@json_option()
@pass_session
def release(
    session: Session, project: str, services: tuple[str, ...], ports: tuple[str, ...], as_json: bool
) -> None:
    """End the claim on each SERVICE of a Compose PROJECT, so that any host may start it, even without data.

    This deletes no data, and works on any host, even if the owner is off or has left. It refuses while the
    owner runs the service. The owner's copy becomes outdated when another host starts the service.

    Without a service or --port, end the claims on a project's generic name.
    """
    body = {"project": project, "services": services, "ports": ports}
    released = session.client.post("claims", "release", body=body)["released"]
    if as_json:
        say_result(True, {"released": released})
        return
    for each in released:
        subject = f"port {each['detail']}" if each["kind"] == "port" else each["service"] or "the name"
        inform(f"{each['host']} no longer owns {subject} of {project}")
        if each["service"] and not each["reachable"] and not each["lost"]:
            note(f"warning: {each['host']} is unreachable, and may serve {subject} until it is back")
