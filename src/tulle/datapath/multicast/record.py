"""The record in which a peer gossips the multicast groups that it wants to receive.

A group is its IP address in sixteen bytes, as in the kernel's tables; IPv4 addresses are mapped to IPv6.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple, NewType

from tulle.errors import BadMessage

Group = NewType("Group", bytes)

MAX_GROUPS = 1000
"""Limit for the groups of one peer. With more, it receives all groups instead, so that nothing is lost."""

_MAPPED = bytes(10) + b"\xff\xff"  # the first 12 bytes of an IPv4-mapped address
_LINK_LOCAL_SCOPE = 2


class Interest(NamedTuple):
    """The groups that one peer receives."""

    version: int
    groups: frozenset[Group] = frozenset()
    everything: bool = False
    """The peer receives all groups, even those that are not in ``groups``."""

    @property
    def order(self) -> tuple[int, bool, list[Group]]:
        """The sort key: the newer record has the greater key."""
        return self.version, self.everything, sorted(self.groups)


def parse_group(packed: bytes) -> Group:
    """The group in four or sixteen bytes. Raises BadMessage if it is not a multicast address."""
    if len(packed) == 4 and packed[0] >> 4 == 0xE:  # 224.0.0.0/4
        return Group(_MAPPED + packed)
    if len(packed) == 16 and packed[0] == 0xFF:  # ff00::/8
        return Group(packed)
    raise BadMessage(f"not a multicast group: {packed.hex()}")


def address_of(group: Group) -> IPv4Address | IPv6Address:
    return IPv4Address(group[12:]) if is_ipv4(group) else IPv6Address(group)


def is_ipv4(group: Group) -> bool:
    return group.startswith(_MAPPED)


def is_flooded(group: Group) -> bool:
    """Whether frames of this group go to every host: link-local groups (RFC 4541, 2.1.2; RFC 4291, 2.7).

    Hosts use them to find their neighbours, and some members never join explicitly.
    """
    if is_ipv4(group):
        return group[12:15] == b"\xe0\x00\x00"  # 224.0.0.0/24
    scope = group[1] & 0xF
    return scope <= _LINK_LOCAL_SCOPE


def prunable_groups(groups: Iterable[Group]) -> frozenset[Group]:
    """The groups whose frames are not flooded to every host."""
    return frozenset(group for group in groups if not is_flooded(group))
