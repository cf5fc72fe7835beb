"""Decides what an ``ipBlock`` of a Kubernetes NetworkPolicy means for the addresses of nodes.

Users know a node by its ``InternalIP``. But tulle also gives the node an address on the pod network. The node
connects to pods from that address, and most of its services listen there too. So the pod network address is
treated like the ``InternalIP``:

- An ingress block that contains the ``InternalIP`` also admits the pod network address.
- An egress block that lacks the ``InternalIP`` also excludes the pod network address.

Other addresses of a node, such as a virtual IP, get no special treatment.

``with_prefix`` gives the IPv6 address that corresponds to an IPv4 address of the pod network.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Network

from tulle.networks.ipv6 import with_prefix
from tulle.resources.network_policy.ruleset import Address, AddressRange

NodeAddresses = Mapping[IPv4Address, tuple[Address, ...]]
"""The ``InternalIP``s of nodes, by the address on the pod network from which each node connects to pods."""
Blocks = tuple[AddressRange, ...]
Subnet = IPv4Network | IPv6Network

_MAX_CACHED = 256


class KnownNodes:
    """A snapshot of the nodes' addresses. ``own_ips``: the ``InternalIP``s of this node.

    ``reserved``: the subnets from which tulle adds addresses to this node. The module ``translation`` uses
    them to tell tulle's addresses from the node's other addresses.

    Each result takes a pass over all nodes, and many namespaces have the same blocks, so results are cached.
    """

    def __init__(
        self, addresses: NodeAddresses, own_ips: tuple[Address, ...], reserved: Sequence[Subnet]
    ) -> None:
        self.addresses, self.own_ips, self.reserved = addresses, own_ips, reserved
        self.admitted_sources = lru_cache(_MAX_CACHED)(self._admitted_sources)
        self.denied_destinations = lru_cache(_MAX_CACHED)(self._denied_destinations)

    def has_own_node_in(self, blocks: Blocks) -> bool:
        return _contain(blocks, *self.own_ips)

    def _admitted_sources(self, blocks: Blocks) -> Blocks:
        """The sources that an ingress rule must allow in addition to its blocks: if the blocks contain a
        node's ``InternalIP``, that node's address on the pod network.
        """
        sources = {
            source if internal_ip.version == 4 else with_prefix(source)
            for source, internal_ips in self.addresses.items()
            for internal_ip in internal_ips
            if _contain(blocks, internal_ip)
        }
        missing = (source for source in sources if not _contain(blocks, source))
        return tuple(AddressRange(source, source) for source in sorted(missing, key=int))

    def _denied_destinations(self, blocks: Blocks) -> frozenset[int]:
        """The destinations that an egress rule must exclude from its blocks: if the blocks lack a node's
        ``InternalIP``, that node's address on the pod network.
        """
        return frozenset(
            int(address)
            for address, internal_ips in self.addresses.items()
            if not _contain(blocks, *internal_ips) and _contain(blocks, address, with_prefix(address))
        )


def _contain(blocks: Blocks, *addresses: Address) -> bool:
    """Whether any of the addresses is in any of the blocks."""
    return any(address in block for block in blocks for address in addresses)
