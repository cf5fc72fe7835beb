"""The command ``publish``."""

import click

from tulle.api.client import Refused
from tulle.api.validation import parse_port
from tulle.cli.completion import complete_networks
from tulle.cli.session import (
    CheckedText,
    Session,
    checked,
    json_option,
    note,
    pass_session,
    say_json,
    say_table,
)
from tulle.resources.ingress import parse_ports
from tulle.resources.policy import LABEL, OUTSIDE, format_rules, parse_rules


@click.command()
@click.option(
    "--network",
    metavar="NAME",
    help="The isolated network of the containers.",
    shell_complete=complete_networks,
)
@click.option("--udp", is_flag=True, help="A UDP port; the same as 53/udp.")
@click.option("--remove", is_flag=True, help="Stop publishing the port.")
@click.argument("port", required=False, type=CheckedText("port", parse_ports))
@click.argument("container", required=False, metavar="[NAME[:PORT]]")
@json_option()
@pass_session
def publish(
    session: Session,
    network: str | None,
    udp: bool,
    remove: bool,
    port: str | None,
    container: str | None,
    as_json: bool,
) -> None:
    """Publish a PORT on all hosts: connections go to the containers called NAME, on whichever host they run.

    Without arguments, list the published ports. Containers can also ask for theirs, with the label
    tulle.publish.
    """
    if port is None:
        if remove or udp or network:
            raise click.UsageError("name a port, as in: tulle publish --remove 443")
        _list(session, as_json)
        return
    ((protocol, number), inside), *more = parse_ports(port)
    if more:
        raise click.UsageError("name one port at a time")
    if udp and port.lower().endswith("/tcp"):
        raise click.UsageError(f"{port} is no UDP port; name each protocol in a command of its own")
    protocol = "udp" if udp else protocol
    if remove:
        session.client.request("DELETE", ["published-ports", protocol, str(number)])
        return
    if not container:
        raise click.UsageError("name the containers, as in: tulle publish 443 web:8443")
    name, _, target = container.partition(":")
    if target:
        inside = checked(parse_port, target)
    body = {"port": number, "protocol": protocol, "name": name, "target": inside}
    answer = session.client.post("published-ports", body=body | {"network": network or ""})
    if answer["problem"]:
        note(f"port {number} is published, but not here: {answer['problem']}")
    _note_rules(session, name, network or "", protocol, inside)


def _note_rules(session: Session, name: str, network: str, protocol: str, port: int) -> None:
    """Name containers whose rules refuse the clients of a published port."""
    try:
        containers = session.client.get_json("rules", container=name)["containers"]
    except Refused:  # none runs yet, or the daemon is older
        return
    for container in containers:
        rules = parse_rules(", ".join(container["allow"] or ()))
        is_open = container["allow"] is None or any(
            not rule.name and rule.covers(protocol, port) for rule in rules
        )
        if container["network"] == network and not is_open:
            note(
                f"{container['name']} on {container['host']} refuses its clients, as it accepts"
                f" {format_rules(rules)};"
                f" run `tulle allow {name} {OUTSIDE}:{port}` there, or add that to its label {LABEL}"
            )


def _list(session: Session, as_json: bool) -> None:
    answer = session.client.get_json("published-ports")
    if as_json:
        say_json(answer)
        return
    rows = [("PORT", "NAME", "CONTAINERS", "HERE")]
    rows += [
        (port["port"], port["name"], ", ".join(port["containers"]) or "-", port["problem"] or "open")
        for port in answer["ports"]
    ]
    say_table(rows)
    for item in answer.get("unapplied", ()):  # an older daemon has none
        note(f"{item['subject']} {item['reason']}; {item['remedy']}")
