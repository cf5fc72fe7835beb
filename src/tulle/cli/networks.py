"""The commands for isolated networks."""

from typing import Any

import click

from tulle.cli import containers
from tulle.cli.completion import complete_containers, complete_networks
from tulle.cli.session import CheckedText, Session, json_option, pass_session, say, say_json, say_table
from tulle.networks.address_arguments import parse_ip, parse_subnet

SUBNET = CheckedText("subnet", parse_subnet)
IP = CheckedText("address", parse_ip)


@click.command()
@json_option()
@pass_session
def list_networks(session: Session, as_json: bool) -> None:
    """List the shared network and all isolated networks. --json has only the isolated networks."""
    response = session.client.get_json("networks")
    if as_json:
        say_json(response)
        return
    rows = [("NAME", "SUBNET", "INTERNAL", "DEFAULT DENY", "HOSTS")]
    if (ipam := session.client.get_json("report")["IPAM"]) is not None:
        rows.append(("(shared)", ipam["Range"], "no", "no", "all"))
    rows += [
        (
            network["name"],
            network["subnet"],
            "yes" if network["internal"] else "no",
            "yes" if network.get("closed") else "no",
            ", ".join(network["hosts"]) or "-",
        )
        for network in response["networks"]
    ]
    say_table(rows)


@click.command()
@click.option("--subnet", metavar="CIDR", type=SUBNET, help="Subnet.  [default: a free subnet]")
@click.option("--internal", is_flag=True, help="No access to anything outside the network.")
@click.option(
    "--default-deny",
    "--closed",
    "closed",
    is_flag=True,
    help="Its containers accept only what their allow rules permit; see `policy`.",
)
@click.option("--ipv4-only", is_flag=True, help="Its containers get no IPv6 addresses.")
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


@click.command()
@click.argument("name", shell_complete=complete_networks)
@click.option("--json", is_flag=True, expose_value=False, help="Print JSON (the default).")
@pass_session
def inspect(session: Session, name: str) -> None:
    """Print a network and its containers on this host."""
    say_json(session.client.get_json("networks", name))


@click.command()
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


@click.command()
@click.argument("network", type=containers.NETWORK_NAME, shell_complete=complete_networks)
@click.argument("container", shell_complete=complete_containers)
@json_option()
@click.pass_context
def connect(ctx: click.Context, network: str, container: str, as_json: bool) -> None:
    """Connect a container to a network, and print its address.

    `container attach --network` has more options. For a Docker container, use `docker network connect`.
    """
    ctx.invoke(containers.attach, network=network, words=(container,), as_json=as_json)


@click.command()
@click.argument("network", type=containers.NETWORK_NAME, shell_complete=complete_networks)
@click.argument("container", shell_complete=complete_containers)
@json_option()
@click.pass_context
def disconnect(ctx: click.Context, network: str, container: str, as_json: bool) -> None:
    """Disconnect a container from a network, and print its former address."""
    ctx.invoke(containers.detach, network=network, words=(container,), as_json=as_json)
