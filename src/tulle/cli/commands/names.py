"""The commands ``dns add``, ``dns rm``, ``dns lookup`` and ``proxy dns-args``.

A DNS name belongs to a container, or is *external*: a name for any other addresses, such as a printer's.
"""

import re
from typing import Any

import click

from tulle.api.client import Refused
from tulle.cli.commands.network_option import addresses_of, api_name, network_option, network_with
from tulle.cli.completion import complete_containers, complete_dns_names
from tulle.cli.program_name import WEAVE
from tulle.cli.session import (
    HostName,
    Session,
    checked,
    json_option,
    may_be_missing,
    note,
    pass_session,
    say,
    say_json,
    say_result,
)
from tulle.errors import UserError
from tulle.names.short_names import short_name
from tulle.networks.address_arguments import is_ip, parse_ip
from tulle.networks.container_reference import EXTERNAL, parse_container

MAX_HOST_NAME = 64
"""The kernel's limit on the length of a host name."""
_SELECTOR = re.compile(r"\A(tasks|nearest)\.", re.IGNORECASE)
"""The prefixes that choose among the replicas of a name, as in ``tasks.web`` and ``nearest.web``."""

NAME = HostName()
_WORDS = click.argument(
    "words",
    nargs=-1,
    required=True,
    metavar="NAME IP... | [IP...] CONTAINER",
    shell_complete=complete_containers,
)
_HOSTNAME = click.option(
    "-h", "--hostname", metavar="NAME", type=NAME, help="The name.  [default: the container's name]"
)


@click.command()
@_HOSTNAME
@_WORDS
@json_option()
@pass_session
def dns_add(session: Session, hostname: str | None, words: tuple[str, ...], as_json: bool) -> None:
    """Add a DNS name for a container or for other addresses.

    `dns add NAME IP...` names other addresses. With a container but no IP, the name gets all its addresses.
    """
    body = _body(hostname, words)
    before = _own_records(session) if as_json else set()
    session.client.post("dns", "add", body=body)
    if as_json:
        added = _own_records(session) - before
        say_result(bool(added))


def _own_records(session: Session) -> set[tuple[str, str, str]]:
    """The name, holder and address of each DNS record that this host has registered."""
    report = session.client.get_json("report")
    return {
        (entry["Hostname"], entry["ContainerID"], entry["Address"])
        for entry in (report["DNS"] or {}).get("Entries", ())
        if entry["Origin"] == report["Router"]["Name"] and not entry["Tombstone"]
    }


@click.command()
@_HOSTNAME
@_WORDS
@json_option()
@pass_session
def dns_remove(session: Session, hostname: str | None, words: tuple[str, ...], as_json: bool) -> None:
    """Remove DNS names of a container or of other addresses.

    `dns rm NAME [IP...]` removes a name of other addresses. With only a container, all its names are removed.
    """
    body = _body(hostname, words)
    # ``_body`` takes a single word for a container, but it may also be an external name.
    if hostname is None and len(words) == 1 and _is_external_name(session, words[0]):
        body = {"hostname": words[0], "addresses": []}
    removed = 0
    with may_be_missing(session):  # under the name `weave`, the error is only a note
        removed = session.client.post("dns", "remove", body=body)["removed"]
        if not removed:
            raise UserError(
                "nothing was removed: this host has registered no such name; `dns ls` lists all", 404
            )
    if as_json:
        say_result(bool(removed), {"removed": removed})


def _is_external_name(session: Session, word: str) -> bool:
    """Whether this host has registered this name as an external name, and for no container."""
    records = _own_records(session)
    domain = session.client.get("domain") if records else ""
    holders = {
        holder
        for name, holder, _ in records
        if short_name(name, domain).lower() == short_name(word, domain).lower()
    }
    return holders == {EXTERNAL}


@click.command()
@click.argument("name", type=NAME, shell_complete=complete_dns_names)
@network_option("Resolve NAME as the containers of this network do.", "the network that has the name")
@json_option()
@pass_session
def dns_lookup(session: Session, name: str, network: str | None, as_json: bool) -> None:
    """Print the addresses of a DNS name, one per line."""
    if isolated := api_name(session, network):  # "" for the shared network
        # This fails for an unknown network, and turns an ID into the name.
        isolated = session.client.get_json("networks", isolated)["name"]
        name = short_name(name, session.client.get("domain"), isolated)
    addresses = addresses_of(session, name, isolated)
    # If the shared network lacks the name, try the isolated networks. Not for `weave`: Weave Net has none.
    if not addresses and network is None and session.personality is not WEAVE:
        isolated = network_with(session, _SELECTOR.sub("", name), include_internal=True)
        addresses = addresses_of(session, name, isolated) if isolated else []
    if as_json:
        say_json({"addresses": addresses})
    with may_be_missing(session):
        if not addresses:
            raise UserError(f"no live container has the name {name}; `dns ls` lists the names", 404)
    if not as_json:
        say("\n".join(addresses))


@click.command(context_settings={"ignore_unknown_options": True})
@click.option("--name", metavar="NAME", help="Name of the container; also becomes its host name.")
@click.option("-h", "--hostname", metavar="NAME", help="Host name that `docker run` already sets.")
@click.option("--dns-search", metavar="DOMAIN", help="Search domain that `docker run` already sets.")
@click.argument("others", nargs=-1, type=click.UNPROCESSED, metavar="[DOCKER-OPTIONS...]")
@pass_session
def dns_args(
    session: Session, name: str | None, hostname: str | None, dns_search: str | None, others: tuple[str, ...]
) -> None:
    """Print the options that make a container use this host's DNS server.

    Give it the options of your `docker run`: what these already set is left out.
    """
    try:
        address = session.client.get("dns-address")
    except Refused as error:
        if error.status != 404 or session.personality is not WEAVE:
            raise
        note(f"note: no options are needed: {error}")  # `docker run $(weave dns-args) ...` works as before
        return
    domain = session.client.get("domain")
    options = [f"--dns={address}"]
    if name and hostname is None:
        full = f"{name}.{domain.rstrip('.')}"
        if len(full) <= MAX_HOST_NAME:
            options.append(f"--hostname={full}")
        else:
            note(f"note: {full} is too long for a host name, which has at most {MAX_HOST_NAME} characters")
    if dns_search is None:
        options.append(f"--dns-search={domain}")
    say(" ".join(options))


def _body(hostname: str | None, words: tuple[str, ...]) -> dict[str, Any]:
    """The request body for ``dns add`` or ``rm``. ``words`` is ``NAME IP...`` or ``[IP...] CONTAINER``."""
    if hostname is None and is_ip(words[-1]) and not is_ip(words[0]):  # NAME IP...
        hostname, words = NAME.convert(words[0], None, None), words[1:]
    body: dict[str, Any] = {}
    addresses = list(words)
    if not is_ip(words[-1]):  # [IP...] CONTAINER
        body["container"] = addresses.pop()
        checked(parse_container, body["container"])
    for address in addresses:
        checked(parse_ip, address)
    if hostname is not None:
        body["hostname"] = hostname
    elif "container" not in body:
        raise click.UsageError("addresses without a container need a name: write NAME before them")
    return {**body, "addresses": addresses}
