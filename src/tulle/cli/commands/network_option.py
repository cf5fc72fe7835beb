"""Decides which network a command is about: the one in ``--network``, or the one that has a DNS name.

Users call the shared network `tulle`, but the HTTP API and these functions call it "".
"""

from collections.abc import Callable
from typing import Any

import click

from tulle.cli.completion import complete_networks
from tulle.cli.session import CheckedText, Session, note
from tulle.errors import UserError
from tulle.names.short_names import qualified_name
from tulle.networks.zones import zone_of
from tulle.text import some_of


def _check_name(name: str) -> None:
    if not name:
        raise UserError("the network has an empty name; `network ls` lists all")


NETWORK_NAME = CheckedText("name", _check_name)


def network_option(text: str, default: str = "the shared network") -> Callable[[Callable[..., Any]], Any]:
    """The option ``--network``. Its value is None if it is not given."""
    help_text = f"{text}  [default: {default}]"
    return click.option("--network", metavar="NAME", shell_complete=complete_networks, help=help_text)


def isolated_networks(session: Session) -> list[Any]:
    try:
        return list(session.client.get_json("networks")["networks"])
    except UserError as error:
        if error.status != 404:  # 404: address allocation is off, so there is only the shared network
            raise
        return []


def api_name(session: Session, network: str | None) -> str:
    """Translate a network's name from the command line for the HTTP API, where "" is the shared network."""
    shared_name = session.personality.network  # what users call the shared network
    if network != shared_name:
        return network or ""
    # If the daemon has another --plugin-name, an isolated network may be called `tulle`.
    return network if any(other["name"] == network for other in isolated_networks(session)) else ""


def addresses_of(session: Session, name: str, network: str = "") -> list[str]:
    """Resolve a DNS name as the containers of this network do."""
    qualified = f"{name}.{zone_of(network)}" if network else name
    return list(session.client.get_json("dns", "lookup", name=qualified)["addresses"])


def network_with(session: Session, name: str, *, include_internal: bool) -> str:
    """The only isolated network that has this DNS name, such as a Compose service's; "" if none has it.

    ``include_internal``: also search ``--internal`` networks. Raises UserError if several networks have the
    name.
    """
    isolated = isolated_networks(session)
    networks = [network["name"] for network in isolated if include_internal or not network["internal"]]
    entries = (session.client.get_json("report")["DNS"] or {}).get("Entries", ()) if networks else ()
    live = (entry["Hostname"].lower() for entry in entries if not entry["Tombstone"])
    similar = [hostname for hostname in live if name.lower() in hostname]
    # ``qualified_name`` is "" unless one of these DNS names is ``name`` in that network's zone.
    found = [network for network in networks if qualified_name(name, network, similar)]
    if len(found) > 1:
        raise UserError(f"{name} is on several networks; choose with --network: {some_of(found)}", 409)
    return next(iter(found), "")


def note_other_networks(session: Session, subject: str) -> None:
    """Remind the user that ``subject``, such as "this port", applies only to the shared network.

    Prints nothing unless an isolated network has containers.
    """
    try:
        names = [network["name"] for network in isolated_networks(session) if network["hosts"]]
    except UserError:  # the command has succeeded anyway
        return
    if names:
        note(
            f"note: {subject} is for the shared network; the containers on {some_of(names)} need their own,"
            f" with --network {names[0] if len(names) == 1 else 'NAME'}"
        )
