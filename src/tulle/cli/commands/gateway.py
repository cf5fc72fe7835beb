"""The commands ``gateway ls``, ``add`` and ``rm``, which manage egress gateways."""

from collections.abc import Mapping
from typing import Any

import click

from tulle.cli.commands.network_option import api_name, network_option, note_other_networks
from tulle.cli.completion import complete_gateways, complete_hosts
from tulle.cli.session import Session, checked, json_option, pass_session, say_json, say_result, say_table
from tulle.resources.egress import parse_check, parse_outside

_INTERNET = click.option(
    "--internet", is_flag=True, help="In place of SUBNET: all external addresses, over IPv4 and IPv6."
)
_NETWORK = network_option("For the containers of this network.")
_SUBNET_OR_INTERNET = "name either a subnet like 192.168.8.0/24, or --internet"


@click.command()
@_INTERNET
@_NETWORK
@click.option(
    "--check",
    metavar="IP",
    default="",
    help="Health check: a gateway works while this address answers ping.  [default: its next hop]",
)
@click.argument("words", nargs=-1, required=True, metavar="[SUBNET] HOST...", shell_complete=complete_hosts)
@json_option()
@pass_session
def add(
    session: Session, internet: bool, network: str | None, check: str, words: tuple[str, ...], as_json: bool
) -> None:
    """Route container traffic to an external SUBNET through the first HOST that works. The other hosts are
    for failover.
    """
    if internet and any("/" in word for word in words):
        raise click.UsageError(_SUBNET_OR_INTERNET)
    subnet, *hosts = ("internet", *words) if internet else words
    outside = checked(parse_outside, subnet)
    if not hosts:
        raise click.UsageError("name the gateway hosts after the subnet")
    if check:
        checked(lambda text: parse_check(text, outside), check)
    _change(
        session,
        {"subnet": subnet, "hosts": hosts, "network": api_name(session, network), "check": check},
        as_json,
    )
    if network is None:
        note_other_networks(session, "this gateway")


@click.command()
@_INTERNET
@_NETWORK
@click.argument("subnet", required=False, shell_complete=complete_gateways)
@json_option()
@pass_session
def remove(session: Session, internet: bool, network: str | None, subnet: str | None, as_json: bool) -> None:
    """Remove the gateways of a SUBNET. Containers then reach it through their own hosts."""
    if internet == (subnet is not None):  # both or neither
        raise click.UsageError(_SUBNET_OR_INTERNET)
    subnet = "internet" if subnet is None else subnet
    checked(parse_outside, subnet)
    _change(
        session, {"subnet": subnet, "hosts": [], "network": api_name(session, network), "check": ""}, as_json
    )


def _change(session: Session, body: Mapping[str, object], as_json: bool) -> None:
    """Set a subnet's gateways; an empty list of hosts removes them. Prints a result only with ``--json``."""
    before = _settings(session.client.get_json("gateways")) if as_json else []
    session.client.post("gateways", body=body)
    if as_json:
        response = session.client.get_json("gateways")
        say_result(_settings(response) != before, response)


def _settings(response: Mapping[str, Any]) -> list[list[object]]:
    """The configured fields of each gateway, without its health, to detect a change."""
    return [[route[key] for key in ("subnet", "network", "hosts", "check")] for route in response["gateways"]]


def _problems(route: Mapping[str, Any]) -> str:
    host_problems = [f"{host}: {problem}" for host, problem in route["problems"].items()]
    return "; ".join(filter(None, [*host_problems, route.get("problem")]))


@click.command()
@json_option()
@pass_session
def list_gateways(session: Session, as_json: bool) -> None:
    """List the egress gateways and the host in use."""
    response = session.client.get_json("gateways")
    if as_json:
        say_json(response)
        return
    rows = [
        (
            route["subnet"],
            route["network"] or "-",
            route["through"] or "nobody",
            ", ".join(route["hosts"]),
            _problems(route),
        )
        for route in response["gateways"]
    ]
    say_table([("SUBNET", "NETWORK", "THROUGH", "HOSTS", "PROBLEMS"), *rows])
