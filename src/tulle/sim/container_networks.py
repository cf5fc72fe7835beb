"""Connects simulated containers to isolated networks.

Besides the shared network, each container is on one of a few isolated networks, like containers of a Compose
project. A host creates a missing network, so the same network may be created on both sides of a partition.
"""

from ipaddress import IPv4Address, IPv4Interface
from zlib import crc32

from tulle.instant import Instant
from tulle.networks.channel import NetworkChannel
from tulle.networks.network import Network

PROJECTS = 3

_COLLIDING_LABELS = {
    ("project-0", 0): 185553,
    ("project-0", 1): 59506,
    ("project-1", 0): 324140,
    ("project-1", 1): 263596,
    ("project-2", 0): 15893,
    ("project-2", 1): 65933,
}
"""Label values that make the networks' numbers collide, so that runs exercise the renumbering.

A network's number is a hash of its definition, which includes its labels. With these values, by network name
and variant, every network gets the number 0x7777 if its creator knows of no other network.
"""


def project_of(ident: str) -> str:
    """The name of the container's isolated network."""
    return f"project-{crc32(ident.encode()) % PROJECTS}"


def join(
    channel: NetworkChannel, ident: str, interface: IPv4Interface, now: Instant
) -> tuple[Network, IPv4Address] | None:
    """Connect a new container. Returns the network and its address there; None if the subnet is too small.

    A missing network is created in one of two variants, so two networks of the same name can differ after a
    partition. ``interface`` is the container's address on the shared network. Its new address has the same
    offset in the isolated network's subnet, so it is unique.
    """
    name = project_of(ident)
    variant = (crc32(ident.encode()) >> 8) & 1  # 0 or 1
    labels = {"by": f"{variant}-{_COLLIDING_LABELS.get((name, variant), 0)}"}
    network = channel.find(name) or channel.create(Network(name=name, subnet="", labels=labels), now)
    offset = int(interface.ip) - int(interface.network.network_address)
    is_smaller_subnet = network.range.prefixlen > interface.network.prefixlen
    broadcast_offset = network.range.num_addresses - 1
    if is_smaller_subnet and offset >= broadcast_offset:
        return None
    return network, network.range.network_address + offset
