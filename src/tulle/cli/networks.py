"""The commands for isolated networks."""

from typing import Any

import click

from tulle.cli.completion import complete_networks
from tulle.cli.other_words import NetworkCommands
from tulle.cli.session import CheckedText, Session, json_option, pass_session, say, say_json, say_table
from tulle.networks.address_arguments import parse_ip, parse_subnet

SUBNET = CheckedText("subnet", parse_subnet)
IP = CheckedText("address", parse_ip)


@click.group(cls=NetworkCommands)
def network() -> None:
    """Create, list and remove isolated networks.

    A network exists on all hosts. Its containers reach only each other, and have their own DNS names.
    """


@network.command("ls")
@json_option()
@pass_session
def list_networks(session: Session, as_json: bool) -> None:
    """List all networks."""
    answer = session.client.get_json("networks")
    if as_json:
        say_json(answer)
        return
    rows = [("NAME", "SUBNET", "INTERNAL", "HOSTS")]
    rows += [
        (
            network["name"],
            network["subnet"],
            "yes" if network["internal"] else "no",
            ", ".join(network["hosts"]) or "-",
        )
        for network in answer["networks"]
    ]
    say_table(rows)


@network.command()
@click.option("--subnet", metavar="CIDR", type=SUBNET, help="Subnet.  [default: a free one]")
@click.option("--internal", is_flag=True, help="No access to anything outside the network.")
@click.option(
    "--closed", is_flag=True, help="Its containers accept only what their rules allow, see `allow`."
)
@click.option(
    "--shared-address",
    "shared_addresses",
    multiple=True,
    metavar="IP",
    type=IP,
    help="An address that all its containers may use, for example with keepalived. Repeatable.",
)
@click.argument("name")
@json_option()
@pass_session
def create(session: Session, /, name: str, as_json: bool, **options: Any) -> None:
    """Create a network on all hosts and print its subnet."""
    body = {"name": name, **{key: value for key, value in options.items() if value}}
    made = session.client.post("networks", body=body)
    if as_json:
        say_json(made)
    else:
        say(made["subnet"])


@network.command()
@click.argument("name", shell_complete=complete_networks)
@click.option("--json", is_flag=True, expose_value=False, help="Print JSON (the default).")
@pass_session
def inspect(session: Session, name: str) -> None:
    """Print a network and its containers on this host."""
    say_json(session.client.get_json("networks", name))


@network.command("rm")
@click.argument("names", nargs=-1, required=True, metavar="NAME...", shell_complete=complete_networks)
@pass_session
def remove(session: Session, names: tuple[str, ...]) -> None:
    """Remove networks from all hosts. Networks with containers stay."""
    if "" in names:
        raise click.UsageError("a network has an empty name; `network ls` lists all")
    for name in names if len(names) > 1 else ():  # remove none if one is unknown
        session.client.get_json("networks", name)
    for name in names:
        session.client.request("DELETE", ["networks", name])
