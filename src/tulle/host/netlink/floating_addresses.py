"""Recognizes floating addresses, which software such as keepalived moves between hosts.

The kernel has no flag for them, so this is a heuristic. A floating address is added beside the host's own
address, in a form that keeps it from becoming a source address: as a secondary or deprecated address, or with
a host prefix (/32, /128). An address from DHCP or a router advertisement is always the host's own, even in
such a form.
"""

from collections.abc import Collection, Mapping

from tulle.node.reach import Interface


def floating_addresses(
    indexes: Mapping[Interface, int],
    secondary: Collection[Interface],
    leased: Collection[Interface],
    sources: Collection[str],
) -> set[Interface]:
    """The addresses that have the form of a floating address, and that stand beside another address of the
    host.

    That other address is either an own address whose subnet contains the floating address, or the host's
    source address for the internet on the same interface.

    ``indexes``: the interface index of each address. ``secondary``: the addresses that the kernel marks as
    secondary or deprecated. ``leased``: the addresses with a limited lifetime. ``sources``: the host's source
    addresses for the internet.
    """
    own_ips = {
        address.ip
        for address in indexes
        if address in leased or not (address in secondary or _has_host_prefix(address))
    }
    # Compare only the IP: an unnumbered link repeats one of the host's own addresses, with a host prefix.
    additional = {address for address in indexes if address.ip not in own_ips}
    subnets = {address.network for address in indexes.keys() - additional}
    uplinks = {(address.version, index) for address, index in indexes.items() if str(address.ip) in sources}

    def is_beside_source(address: Interface) -> bool:
        """This finds the floating addresses of hosting providers, which are outside of the host's subnet."""
        return (address.version, indexes[address]) in uplinks and str(address.ip) not in sources

    return {
        address
        for address in additional
        if any(address.ip in subnet for subnet in subnets) or is_beside_source(address)
    }


def _has_host_prefix(address: Interface) -> bool:
    return address.network.num_addresses == 1
