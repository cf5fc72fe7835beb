"""Multicast groups from IP addresses."""

from ipaddress import IPv4Address, IPv6Address

from tulle.datapath.multicast.record import Group, parse_group


def group_of(address: IPv4Address | IPv6Address) -> Group:
    return parse_group(address.packed)
