"""Recognizes floating addresses, which software such as keepalived moves between hosts.

The kernel has no mark for them. But they are added beside the host's own address, in ways that keep them from
becoming a source: as a secondary or deprecated address, or with a host prefix (/32, /128).
An address from DHCP or a router advertisement is the host's own, whatever it looks like.
"""

from collections.abc import Collection, Mapping

from tulle.node.reach import Interface


def floating_addresses(
    indexes: Mapping[Interface, int],
    secondary: Collection[Interface],
    leased: Collection[Interface],
    sources: Collection[str],
) -> set[Interface]:
    """The addresses that look floating, and in whose place the host has another.

    ``indexes``: the interface of each address. ``secondary``: those that the kernel marks as secondary or
    deprecated. ``leased``: those with a limited lifetime. ``sources``: the source addresses for the internet.
    """
    own_ips = {
        address.ip
        for address in indexes
        if address in leased or not (address in secondary or _has_host_prefix(address))
    }
    additional = {address for address in indexes if address.ip not in own_ips}  # unnumbered links borrow one
    subnets = {address.network for address in indexes.keys() - additional}
    uplinks = {(address.version, index) for address, index in indexes.items() if str(address.ip) in sources}

    def is_beside_source(address: Interface) -> bool:
        """The floating addresses of hosting providers are outside of the host's subnet."""
        return (address.version, indexes[address]) in uplinks and str(address.ip) not in sources

    return {
        address
        for address in additional
        if any(address.ip in subnet for subnet in subnets) or is_beside_source(address)
    }


def _has_host_prefix(address: Interface) -> bool:
    return address.network.num_addresses == 1
