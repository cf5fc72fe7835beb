"""Tells the user that a command without ``--network`` does not apply to Compose projects."""

from tulle.cli.session import Session, note
from tulle.errors import UserError
from tulle.names.short_names import some_of


def note_other_networks(session: Session, subject: str) -> None:
    """If isolated networks have containers, note that ``subject``, such as "this port", is not for them."""
    try:
        networks = session.client.get_json("networks")["networks"]
    except UserError:  # address allocation is off, and the command has succeeded anyway
        return
    if names := [network["name"] for network in networks if network["hosts"]]:
        note(
            f"note: {subject} is for the shared network, not for the containers on {some_of(names)}; if you"
            f" meant those, remove it, and add it with --network {names[0] if len(names) == 1 else 'NAME'}"
        )
