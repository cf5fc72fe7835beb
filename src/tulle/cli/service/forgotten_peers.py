"""Undoes ``host forget`` for addresses that the user specifies again in a command that starts the daemon.

The daemon keeps ignoring a forgotten address, because it cannot tell such a start from a plain restart with
the same peers. So the command sends these addresses to the daemon again, as ``host connect`` does.
"""

from collections.abc import Sequence

from tulle.api.client import Client


def targets(client: Client) -> list[str]:
    """The peers to which the daemon was told to connect."""
    return sorted(client.get_json("report")["Router"]["Targets"])


def connect_forgotten(client: Client, peers: Sequence[str]) -> None:
    """Make the running daemon connect to those ``peers`` that are not among its targets. Raises UserError."""
    if not peers or not client.is_running():
        return
    known = targets(client)
    if forgotten := [peer for peer in peers if peer not in known]:
        client.request("POST", ["connect"], {"peer": forgotten})
