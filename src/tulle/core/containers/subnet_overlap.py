"""Refuses to connect a container to two networks whose subnets overlap."""

from collections.abc import Mapping
from ipaddress import IPv4Network

from tulle.errors import UserError
from tulle.networks.network import Network


def refuse_overlap(
    subnet: IPv4Network, network: Network, connected: Mapping[IPv4Network, Network], command: str = ""
) -> None:
    """Raise UserError if the ``subnet`` of ``network`` overlaps a network that the container is on.

    With two routes to one address, the container would reach containers of the wrong network.

    ``connected``: the container's networks, by subnet. ``command``: how the user disconnects a container in
    its engine, for the message.
    """
    for used, other in connected.items():
        if not used.overlaps(subnet):
            continue
        how = f" (`{command}`)" if command else ""
        message = (
            f"the container is on {used} already, which overlaps {subnet}; disconnect it from one"
            f" network{how}, and create that network with another --subnet"
        )
        if not (network.isolated and other.isolated):
            message += (
                ". If one is the network tulle, leave room beside it: `tulle set --ipalloc-default-subnet`"
            )
        raise UserError(message, 409)
