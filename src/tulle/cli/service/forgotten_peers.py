"""Undoes ``host forget`` for addresses that the user specifies again in a command that starts the daemon.

The daemon cannot tell such a start from a restart with the same peers.
"""

from collections.abc import Sequence

from tulle.api.client import Client


def targets(client: Client) -> list[str]:
    """The peers to which the daemon was told to connect."""
    return sorted(client.get_json("report")["Router"]["Targets"])


def connect_forgotten(client: Client, peers: Sequence[str]) -> None:
    """Raises UserError."""
    if not peers or not client.is_running():
        return
    known = targets(client)
    if forgotten := [peer for peer in peers if peer not in known]:
        client.request("POST", ["connect"], {"peer": forgotten})
