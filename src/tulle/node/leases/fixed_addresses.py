"""Finds the fixed addresses of this ephemeral host's containers that other hosts have taken while this host
was fenced.

The IPAM ring keeps allocated addresses unique, but does not cover *fixed* addresses. A user or Docker chooses
those, in the lower half of an isolated network or outside the shared range. Other hosts know that a fixed
address is in use only from this host's advertisements. These end with the lease, so another host may then use
the address too.
"""

from collections.abc import Iterator
from ipaddress import IPv4Interface

from tulle.ipam.allocator import Allocator
from tulle.networks.channel import NetworkChannel
from tulle.networks.container_reference import CLIENT

ADVERTISEMENT_WAIT = 3.0
"""Seconds for which a host stays fenced after a new lease, because other hosts' advertisements may arrive
later than the lease.
"""


def fixed_addresses(ipam: Allocator) -> Iterator[tuple[str, IPv4Interface]]:
    """The addresses outside the shared range that this host's containers hold, as (container id, address).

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
