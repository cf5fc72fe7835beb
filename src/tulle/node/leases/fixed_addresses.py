"""Finds the addresses outside the IPAM ring that other hosts have taken while this host was fenced.

The ring keeps addresses unique, but does not cover a *fixed* address, which a user or Docker chose in the
lower half of an isolated network or outside the shared range. Other hosts know it only from this host's
advertisements, which end with its lease.
"""

from collections.abc import Iterator
from ipaddress import IPv4Interface

from tulle.ipam.allocator import Allocator
from tulle.networks.channel import NetworkChannel
from tulle.networks.container_reference import CLIENT

ADVERTISEMENT_WAIT = 3.0
"""Seconds to wait after a new lease for the advertisements of other hosts, which may arrive later than it."""


def fixed_addresses(ipam: Allocator) -> Iterator[tuple[str, IPv4Interface]]:
    """Pairs of a container id and an address outside the shared range that it holds here.

    VPN clients are left out, because all VPN endpoints hold a client's address.
    """
    for ident, held in ipam.held().items():
        if not ident.startswith(CLIENT):
            yield from (
                (ident, address) for address in held if address.ip not in ipam.config.allocation_range
            )


def is_used_elsewhere(interface: IPv4Interface, networks: NetworkChannel) -> bool:
    """Whether another host advertises this address, unless its network lets all containers share it."""
    if isolated := networks.with_subnet(interface.network):
        exclusive = (network for network in isolated if interface.ip not in network.shared_addresses)
        return any(networks.hosts.holder(network, interface.ip) is not None for network in exclusive)
    return networks.hosts.shared_holder(interface.ip) is not None
