"""The commands that give a container or this host an address on a network, and remove it.

These are ``container attach`` and ``container detach``, and for the host ``daemon expose`` and
``daemon hide``.
"""

import os
from collections.abc import Sequence
from typing import Any

import click

from tulle.api.client import Client, Refused
from tulle.api.validation import parse_extra_host
from tulle.cli.commands.network_option import NETWORK_NAME, api_name
from tulle.cli.completion import complete_containers, complete_networks
from tulle.cli.program_name import WEAVE
from tulle.cli.progress import explain_delay
from tulle.cli.session import (
    CheckedText,
    HostName,
    Session,
    checked,
    json_option,
    list_option,
    note,
    pass_session,
    say_addresses,
)
from tulle.errors import UserError
from tulle.networks.address_arguments import is_ip, parse_spec
from tulle.networks.container_reference import parse_container
from tulle.resources.policy import parse_rules

NAME = HostName()


def _check_address(text: str) -> None:
    if text.isidentifier() or text.startswith(("netns:", "pid:")):
        raise UserError(f"{text!r} is no address; `attach` and `detach` are for containers, one at a time")
    parse_spec(text)


ADDRESS = CheckedText("address", _check_address)


_NETWORK_OPTION = click.option(
    "--network",
    metavar="NAME",
    type=NETWORK_NAME,
    shell_complete=complete_networks,
    help="The network; see `network ls`.  [default: the shared network]",
)

ADDRESS_HELP = """
An ADDRESS on a container network is [ip:]CIDR for this address, net:CIDR for a free address of a subnet, or
net:default, which is also the default.
"""
_WORDS_ARGUMENT = click.argument(
    "words", nargs=-1, required=True, metavar="[ADDRESS...] CONTAINER", shell_complete=complete_containers
)
WORDS_HELP = (
    "CONTAINER is a Docker name or id, netns:NAME, the path of a network namespace, or pid:N. "
    + ADDRESS_HELP.strip()
)


@click.command(epilog=WORDS_HELP)
@click.option("--hostname", metavar="NAME", type=NAME, help="DNS name.  [default: the container's name]")
@click.option("--without-dns", is_flag=True, help="Register no DNS name and do not change resolv.conf.")
@click.option("--rewrite-hosts", is_flag=True, help="Write its addresses and name to its /etc/hosts.")
@list_option(
    "--add-host", "extra_hosts", check=parse_extra_host, metavar="NAME:IP", help="Add this to its /etc/hosts."
)
@click.option("--no-multicast-route", is_flag=True, help="Add no multicast route.")
@click.option(
    "--allow",
    multiple=True,
    metavar="WHO[:PORT]",
    type=CheckedText("rules", parse_rules),
    help="An allow rule; all other connections are denied. See `policy`. Repeatable.",
)
@_NETWORK_OPTION
@_WORDS_ARGUMENT
@json_option()
@pass_session
def attach(session: Session, /, words: tuple[str, ...], as_json: bool, **options: Any) -> None:
    """Connect a container and print its addresses."""
    body = _request_body(words)
    options["network"] = api_name(session, options["network"])
    body |= {key: value for key, value in options.items() if value}
    _add_addresses(session.client, "attach", body, as_json)


@click.command(epilog=WORDS_HELP)
@_NETWORK_OPTION
@_WORDS_ARGUMENT
@json_option()
@pass_session
def detach(session: Session, words: tuple[str, ...], network: str | None, as_json: bool) -> None:
    """Disconnect a container and print its former addresses."""
    body = _request_body(words)
    if network := api_name(session, network):
        body["network"] = network
    response = _post(session.client, "detach", body)
    _note_missing(response, body["addresses"], words[-1], network or session.personality.network)
    say_addresses(response, as_json, modified=bool(response["addresses"]))


@click.command(epilog=ADDRESS_HELP)
@click.option("-h", "--hostname", metavar="NAME", type=NAME, help="DNS name of this host.")
@click.option("--without-masquerade", is_flag=True, help="Keep the source addresses of forwarded packets.")
@click.option("--forward", is_flag=True, help="Let other machines reach the containers through this host.")
@click.argument("addresses", nargs=-1, type=ADDRESS, metavar="[ADDRESS...]")
@json_option()
@pass_session
def expose(
    session: Session,
    hostname: str | None,
    without_masquerade: bool,
    forward: bool,
    addresses: tuple[str, ...],
    as_json: bool,
) -> None:
    """Give this host an address on the shared network, and print it. It lasts until `daemon hide`."""
    body: dict[str, Any] = {"addresses": addresses, "without_masquerade": without_masquerade}
    if forward or session.personality is WEAVE:  # Weave Net's `expose` always forwards
        body["forward"] = True
    if hostname is not None:
        body["hostname"] = hostname
    _add_addresses(session.client, "expose", body, as_json)


@click.command(epilog=ADDRESS_HELP)
@click.argument("addresses", nargs=-1, type=ADDRESS, metavar="[ADDRESS...]")
@json_option()
@pass_session
def hide(session: Session, addresses: tuple[str, ...], as_json: bool) -> None:
    """Remove this host's addresses on the shared network, and print them."""
    response = _post(session.client, "hide", {"addresses": addresses})
    _note_missing(response, addresses, "this host", session.personality.network)
    say_addresses(response, as_json, modified=bool(response["addresses"]))


def _add_addresses(client: Client, route: str, body: dict[str, Any], as_json: bool) -> None:
    """POST to ``route`` ("attach" or "expose"), and print the resulting addresses.

    The JSON output must also say whether anything has changed. To find out, this lists the containers before
    and after the request, and compares the containers that have these addresses.
    """
    before = _attached(client) if as_json else []
    response = _post(client, route, body)
    after = _attached(client) if as_json else []
    holders = [holder for holder in after if {*holder["Addresses"]} & {*response["addresses"]}]
    is_unchanged = bool(holders) and all(holder in before for holder in holders)
    say_addresses(response, as_json, modified=not is_unchanged)


def _attached(client: Client) -> list[dict[str, Any]]:
    """This host's containers, with the counter of refused packets zeroed, so that traffic is not a change."""
    return [container | {"Refused": 0} for container in client.get_json("ps")]


def _note_missing(response: dict[str, list[str]], named: Sequence[str], who: str, network: str) -> None:
    """Print a note if no address was removed. That is not an error, but may indicate a typo.

    ``named``: the addresses that the user specified. ``who``: the container, or "this host".
    """
    if not response["addresses"]:
        what = "no such address" if named else f"no address on the network {network}"
        note(f"note: {who} has {what}; `ps` lists what it has")


def _request_body(words: tuple[str, ...]) -> dict[str, Any]:
    """The request body for these words: addresses, then the container."""
    *addresses, container = words
    if _is_address(container):
        raise click.UsageError(f"which container? {container!r} is an address; the container comes last")
    for address in addresses:
        checked(_check_address, address)
    checked(parse_container, container)
    return {"container": container, "addresses": addresses}


def _is_address(word: str) -> bool:
    return word.startswith(("ip:", "net:")) or (word[:1].isdigit() and "/" in word) or is_ip(word)


def _post(client: Client, route: str, body: dict[str, Any]) -> dict[str, list[str]]:
    """Send a request that may wait for an address, and print the notes in the response."""
    try:
        with explain_delay(client, "an address"):
            response: dict[str, list[str]] = client.post(route, body=body, wait=True)
    except Refused as error:
        # If a network namespace has this name, the user has probably left out "netns:".
        name = body.get("container", "")
        if not name or "/" in name or not os.path.exists(f"/run/netns/{name}"):
            raise
        raise UserError(f"{error}. For the network namespace {name}, write netns:{name}") from None
    for text in response.get("notes", ()):
        note(f"note: {text}")
    return response
