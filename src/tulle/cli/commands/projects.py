"""The commands ``project ls`` and ``project claim``, about who owns data and published ports."""

import click

from tulle.cli.session import (
    Session,
    inform,
    json_option,
    note,
    pass_session,
    say_json,
    say_result,
    say_table,
)


@click.command()
@json_option()
@pass_session
def list_claims(session: Session, as_json: bool) -> None:
    """List the Compose services with local data, and the host that owns each.

    A row without a service is a published port of the project, or a host that has a project with a generic
    name, such as "app".
    """
    response = session.client.get_json("claims")
    if as_json:
        say_json(response)
        return
    rows = [
        (
            claim["project"],
            claim["service"] or "-",
            claim["host"] + ("" if claim["reachable"] else " (unreachable)"),
            f"port {claim['detail']}" if claim["kind"] == "port" else claim["detail"] or "-",
        )
        for claim in response["claims"]
    ]
    say_table([("PROJECT", "SERVICE", "HOST", "CLAIMED"), *rows])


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
@json_option()
@pass_session
def claim(
    session: Session, project: str, services: tuple[str, ...], ports: tuple[str, ...], as_json: bool
) -> None:
    """Make this host the owner of each SERVICE of a Compose PROJECT, even if its owner is unreachable.

    This copies no data. The previous owner can no longer start the service, and a container that still runs
    there loses its DNS names and its connections.

    With --port, the project that has the port keeps serving it until PROJECT has a ready backend.

    Without either, confirm that a project with a generic name is the same project as on the other hosts.
    """
    result = session.client.post("claims", body={"project": project, "services": services, "ports": ports})
    if as_json:
        say_result(result["changed"], {"previous": result["previous"]})
        return
    if services:
        inform(f"this host owns {', '.join(services)} of {project}")
    if ports:
        inform(f"{project} owns port {', '.join(ports)}")
    if not services and not ports:
        inform(f"{project} can start here")
    for loser in sorted({each["project"] for each in result["previous"] if each["kind"] == "port"}):
        inform(f"{loser} keeps serving until {project} has a ready backend")
    for previous in (each for each in result["previous"] if each["kind"] != "port"):
        service, host = previous["service"], previous["host"]
        if previous["reachable"]:
            inform(f"{host} no longer serves {service}; its data stays there, and was not copied")
        else:
            note(
                f"warning: {host} is unreachable, and may serve {service} to its own clients until it is back"
            )
