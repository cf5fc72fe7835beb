"""Encodes the elements of named sets for the kernel, and decodes the elements that the kernel lists.

The kernel stores each subnet of an interval set as two elements: one with its first address, and an end
element with the address after its last. For example, 10.0.0.0/24 is 10.0.0.0 and the end element 10.0.1.0.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_address, ip_network, summarize_address_range
from itertools import pairwise
from typing import Any

from tulle.host.netlink.netlink_socket import attribute
from tulle.host.netlink.notifications import attributes
from tulle.host.nftables.commands import Set
from tulle.host.nftables.encoder import Type, number
from tulle.host.nftables.expressions import Expression
from tulle.host.nftables.nfnetlink import element, key_of

_FLAGS, _TIMEOUT, _EXPIRATION, _USERDATA = 3, 4, 5, 6  # NFTA_SET_ELEM_* in linux/netfilter/nf_tables.h
_ENDS = number(_FLAGS, 1)
"""The flag that makes an element an end element."""
_OPEN = attribute(_USERDATA, bytes.fromhex("01 04 01000000"))
"""Tells the command `nft` that an interval has no end element, because it extends to the highest address. The
bytes are a type (flags), a length, and that flag.
"""


def encode_elements(nft_set: Set, kind: Type) -> list[bytes]:
    """The elements of a set whose keys have this type."""
    if "interval" in nft_set.options.get("flags", ()):
        prefixes = (member["prefix"] for member in nft_set.elements)
        return _intervals(ip_network((prefix["addr"], prefix["len"])) for prefix in prefixes)
    if "timeout" in nft_set.options:
        return [_expiring(member, kind, nft_set.options["timeout"]) for member in nft_set.elements]
    return [element(kind.encode(member, kind.length)) for member in nft_set.elements]


def milliseconds(seconds: int) -> bytes:
    """A timeout in the kernel's format."""
    return (seconds * 1000).to_bytes(8, "big")


def _expiring(member: Any, kind: Type, default_timeout: int) -> bytes:
    """Encode an element with a timeout. ``member`` is a plain value, or a result of ``expiring_address``."""
    described = member["elem"] if isinstance(member, dict) else {"val": member}
    timeout = milliseconds(described.get("timeout", default_timeout))
    return element(kind.encode(described["val"], kind.length)) + attribute(_TIMEOUT, timeout)


def _intervals(networks: Iterable[IPv4Network | IPv6Network]) -> list[bytes]:
    """Encode disjoint networks as the elements of an interval set.

    If one network ends where the next begins, the kernel expects the end element first.
    """
    members: list[bytes] = []
    for network in sorted(networks, key=lambda subnet: int(subnet.network_address)):
        start, end = int(network.network_address), int(network.broadcast_address) + 1
        size = network.max_prefixlen // 8
        if start and not members:  # like nft, mark the gap before the first interval with an end at zero
            members.append(element(bytes(size)) + _ENDS)
        is_open = end == 1 << network.max_prefixlen
        members.append(element(network.network_address.packed) + (_OPEN if is_open else b""))
        if not is_open:
            members.append(element(end.to_bytes(size, "big")) + _ENDS)
    return members


def boundary(member: bytes) -> tuple[int, bool]:
    """The value of a set element, and False if that element only marks the end of an interval."""
    return int.from_bytes(key_of(member), "big"), _FLAGS not in dict(attributes(member))


def expiring_address(member: bytes) -> Expression:
    """Decode an element from the kernel with its remaining timeout, so that it can be added to a new set."""
    remaining_ms = int.from_bytes(dict(attributes(member)).get(_EXPIRATION, b""))
    return {"elem": {"val": str(ip_address(key_of(member))), "timeout": remaining_ms // 1000 + 1}}


def parse_networks(members: Iterable[bytes]) -> frozenset[IPv4Network]:
    """The networks in the kernel's elements of an interval set."""
    boundaries = sorted(map(boundary, members))  # at the same address, the end element sorts first
    final_end = 1 << 32, False  # for an interval that extends to the highest address, and has no end element
    found: list[IPv4Network] = []
    for (start, begins), (end, _) in pairwise([*boundaries, final_end]):
        if begins:
            found += summarize_address_range(IPv4Address(start), IPv4Address(end - 1))
    return frozenset(found)
