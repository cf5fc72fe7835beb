"""Parses the arguments in which users request a container's address.

10.2.1.1/24, ip:10.2.1.1/24    exactly this address
net:10.2.1.0/24                any free address of this subnet
net:default                    any free address of the default subnet
"""

import re
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

from tulle.errors import UserError

_THIS_NETWORK, _BROADCAST = IPv4Network("0.0.0.0/8"), IPv4Address("255.255.255.255")


@dataclass(frozen=True, slots=True)
class ManualAddress:
    """This address, with the prefix length of its subnet."""

    interface: IPv4Interface

    def __str__(self) -> str:
        return f"ip:{self.interface}"


@dataclass(frozen=True, slots=True)
class AutoAddress:
    """A free address of ``subnet``; None: of the default subnet."""

    subnet: IPv4Network | None = None

    def __str__(self) -> str:
        return f"net:{self.subnet or 'default'}"


AddressSpec = ManualAddress | AutoAddress


def parse_spec(text: str) -> AddressSpec:
    """Parse one of the three forms. Raises UserError."""
    kind, separator, rest = text.partition(":")
    if not separator:
        return ManualAddress(parse_interface(text))
    if kind == "ip":
        return ManualAddress(parse_interface(rest))
    if kind == "net":
        return AutoAddress(None if rest == "default" else parse_subnet(rest))
    raise UserError(f"{text!r} is not an address; write ip:10.2.1.1/24, net:10.2.1.0/24 or net:default")


def parse_ip(text: str) -> IPv4Address:
    """An IPv4 address without prefix length. Raises UserError."""
    try:
        return IPv4Address(text)
    except ValueError:
        raise UserError(f"{text!r} is not an IPv4 address; write it like 10.2.1.1") from None


def is_ip(text: str) -> bool:
    """Whether a word looks like an address, valid or not, and so is not the name of a container."""
    return re.match(r"[0-9]+(\.[0-9]*)+\Z|[0-9A-Fa-f]*:[0-9A-Fa-f:.]*:[0-9A-Fa-f.]*\Z", text) is not None


def parse_interface(text: str) -> IPv4Interface:
    """An address with prefix length that a container can have. Raises UserError."""
    interface = _parse_cidr(text, "10.2.1.1/24")
    network = interface.network
    if not network.prefixlen:
        raise UserError(
            f"{text!r} has prefix length 0, which is the whole internet; write it like 10.2.1.1/24"
        )
    if network.prefixlen < 31 and interface.ip in (network.network_address, network.broadcast_address):
        which = "network" if interface.ip == network.network_address else "broadcast"
        raise UserError(f"{text!r} is the {which} address of {network}; choose another one of that subnet")
    ip = interface.ip
    if ip.is_multicast or ip.is_loopback or ip in _THIS_NETWORK or ip == _BROADCAST:
        raise UserError(f"{text!r} is not an address that a container can have")
    return interface


def parse_subnet(text: str) -> IPv4Network:
    """A subnet without host bits. Raises UserError."""
    interface = _parse_cidr(text, "10.2.1.0/24")
    if interface.ip != interface.network.network_address:
        raise UserError(f"{text!r} is an address inside a subnet; did you mean {interface.network}?")
    return interface.network


def _parse_cidr(text: str, example: str) -> IPv4Interface:
    address, slash, length = text.partition("/")
    try:
        if not (slash and length.isascii() and length.isdigit() and len(length) <= 2):
            raise ValueError("no prefix length")
        return IPv4Interface(f"{IPv4Address(address)}/{int(length)}")
    except ValueError:
        raise UserError(
            f"{text!r} is not of the form address/prefix-length; write it like {example}"
        ) from None
