"""Encodes and decodes the gossip messages that list each peer's multicast groups.

A message has one byte for the format, and then for each peer: peer ID (6 bytes), version (8), flags (1),
number of IPv4 groups (2) and of IPv6 groups (2), and the groups. All in network byte order.
"""

import struct
from collections.abc import Iterator, Mapping

from tulle.datapath.multicast.record import MAX_GROUPS, Group, Interest, is_ipv4, parse_group
from tulle.errors import BadMessage
from tulle.mesh.peername import PeerName, name_bytes

FORMAT = 1
_HEAD = struct.Struct("!6sQBHH")
_EVERYTHING = 1  # the flag for ``Interest.everything``


def encode(interests: Mapping[PeerName, Interest]) -> bytes:
    return bytes([FORMAT]) + b"".join(_record(name, interests[name]) for name in sorted(interests))


def decode(payload: bytes) -> dict[PeerName, Interest] | None:
    """Parse a message; None if its format is from a later version. Raises BadMessage."""
    if not payload:
        raise BadMessage("an empty message about multicast groups")
    return dict(_records(payload)) if payload[0] == FORMAT else None


def _record(name: PeerName, interest: Interest) -> bytes:
    ipv4_groups = sorted(group[12:] for group in interest.groups if is_ipv4(group))
    ipv6_groups = sorted(group for group in interest.groups if not is_ipv4(group))
    flags = _EVERYTHING if interest.everything else 0
    head = _HEAD.pack(name_bytes(name), interest.version, flags, len(ipv4_groups), len(ipv6_groups))
    return b"".join([head, *ipv4_groups, *ipv6_groups])


def _records(payload: bytes) -> Iterator[tuple[PeerName, Interest]]:
    """Yield each peer's record. A record with more than ``MAX_GROUPS`` groups is skipped."""
    offset = 1
    while offset < len(payload):
        if len(payload) - offset < _HEAD.size:
            raise BadMessage("a message about multicast groups ends early")
        packed_name, version, flags, ipv4_count, ipv6_count = _HEAD.unpack_from(payload, offset)
        offset += _HEAD.size
        end = offset + 4 * ipv4_count + 16 * ipv6_count
        name = PeerName(int.from_bytes(packed_name, "big"))
        if end > len(payload):
            raise BadMessage("a message about multicast groups ends early")
        if ipv4_count + ipv6_count <= MAX_GROUPS:
            yield name, Interest(version, _groups(payload[offset:end], ipv4_count), bool(flags & _EVERYTHING))
        offset = end


def _groups(packed: bytes, ipv4_count: int) -> frozenset[Group]:
    ipv6_start = 4 * ipv4_count
    ipv4 = [packed[at : at + 4] for at in range(0, ipv6_start, 4)]
    ipv6 = [packed[at : at + 16] for at in range(ipv6_start, len(packed), 16)]
    return frozenset(parse_group(encoded) for encoded in (*ipv4, *ipv6))
