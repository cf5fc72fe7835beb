"""The IPv6 address of each container: a fixed prefix, and its IPv4 address.

10.32.0.5 and fd74:756c:6c65::a20:5, which can be written fd74:756c:6c65::10.32.0.5, are the same container.
So IPv6 addresses are neither allocated nor stored: the owner of the IPv4 address also owns the IPv6 address.
``host/bpf/guard.h`` has the same prefix.
"""

from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network

from tulle.networks.mac_address import mac_bytes

PREFIX = IPv6Network("fd74:756c:6c65::/96")

_FIRST = int(PREFIX.network_address)


def link_local_address(mac: str) -> IPv6Address:
    """The link-local address that the kernel derives from a MAC address (EUI-64)."""
    raw = mac_bytes(mac)
    return IPv6Address(b"\xfe\x80" + bytes(6) + bytes([raw[0] ^ 2]) + raw[1:3] + b"\xff\xfe" + raw[3:])


def with_prefix(address: IPv4Address) -> IPv6Address:
    """The IPv6 address of the container with this IPv4 address."""
    return IPv6Address(_FIRST | int(address))


def in_version(address: IPv4Address, version: int) -> IPv4Address | IPv6Address:
    """A container's address in this IP version, 4 or 6, given its IPv4 address."""
    return address if version == 4 else with_prefix(address)


def interface_with_prefix(address: IPv4Interface) -> IPv6Interface:
    """The IPv6 address with its prefix length. The subnet covers the same containers as the IPv4 subnet."""
    return IPv6Interface((_FIRST | int(address.ip), PREFIX.prefixlen + address.network.prefixlen))


def subnet_with_prefix(subnet: IPv4Network) -> IPv6Network:
    """The IPv6 addresses of the containers in an IPv4 subnet."""
    return IPv6Network((_FIRST | int(subnet.network_address), PREFIX.prefixlen + subnet.prefixlen))


def without_prefix(address: IPv6Address) -> IPv4Address | None:
    """The IPv4 address of the container with this IPv6 address; None if it is not a container's address."""
    return IPv4Address(int(address) - _FIRST) if address in PREFIX else None
