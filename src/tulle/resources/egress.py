"""Parses the external subnets to which egress gateways route, and lists how such a route can fail."""

from enum import StrEnum
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_interface

from tulle.errors import UserError

Subnet = IPv4Network | IPv6Network
Address = IPv4Address | IPv6Address

INTERNET = IPv6Network("::/0")
"""Stands for all IPv6 and all IPv4 addresses, so neither IP version can bypass a gateway to the internet."""
_MAPPED = IPv6Network("::ffff:0:0/96")
_LINK_LOCAL = (IPv4Network("169.254.0.0/16"), IPv6Network("fe80::/10"))
_ON_THE_INTERNET = (IPv4Address("192.0.2.1"), IPv6Address("2001:db8::1"))


class RouteFailure(StrEnum):
    """The failures of a gateway host's route to the subnet. "It" in the texts is that host.

    After each of these failures, packets would leave the host by another route, or not at all.

    Hosts gossip these values and compare them, so they are part of the protocol and must not change.
    """

    NO_ROUTE = "it has no route there"
    LINK_DOWN = "its link there is down"
    WORSE_ROUTE = "it has lost its route there; if that is intended, restart its daemon"


def parse_outside(text: str) -> Subnet:
    """Parse a gateway's destination subnet. "internet" and 0.0.0.0/0 give ``INTERNET``. Raises UserError."""
    if text == "internet":
        return INTERNET
    try:
        if "%" in text or not text.partition("/")[2].isdecimal():
            raise ValueError
        interface = ip_interface(text)
    except ValueError:
        raise UserError(
            f"{text[:60]!r} is not a subnet; write it like 192.168.8.0/24 or 2001:db8:8::/64"
        ) from None
    subnet = interface.network
    if interface.ip != subnet.network_address:
        raise UserError(f"{text!r} is an address inside a subnet; did you mean {subnet}?")
    if not subnet.prefixlen:
        return INTERNET
    if any(contains(prefix, subnet) for prefix in _LINK_LOCAL):
        raise UserError(f"{subnet} cannot have a gateway: each host has its own link-local addresses")
    if isinstance(subnet, IPv6Network) and subnet.overlaps(_MAPPED):
        raise UserError(f"{subnet} includes addresses that stand for IPv4; name a subnet of IPv4, or another")
    return subnet


def parse_check(text: str, subnet: Subnet) -> Address:
    """Parse ``--check``: the address in this subnet that a gateway pings as its health check. Raises
    UserError.
    """
    try:
        address = ip_address(text)
    except ValueError:
        raise UserError(
            f"{text[:60]!r} is not an IP address; give the address of a machine in the subnet"
        ) from None
    is_special = address.is_link_local or address.is_loopback or address.is_multicast or "%" in text
    if is_special or address.is_unspecified or (subnet != INTERNET and address not in subnet):
        raise UserError(f"{text[:60]!r} is not the address of a machine in {shown(subnet)}")
    return address


def contains(outer: Subnet, inner: Subnet) -> bool:
    return outer == INTERNET or (inner.network_address in outer and inner.prefixlen >= outer.prefixlen)


def examples(subnet: Subnet) -> tuple[Address, ...]:
    """Sample addresses with which to look up the route to a subnet: one for each of its IP versions."""
    return _ON_THE_INTERNET if subnet == INTERNET else (subnet[subnet.num_addresses // 2],)


def shown(subnet: Subnet) -> str:
    """The subnet as shown in messages."""
    return "the internet" if subnet == INTERNET else str(subnet)
