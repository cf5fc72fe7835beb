"""Encodes the multicast groups of peers.

One byte for the format, then for each peer: peer ID (6 bytes), version (8), flags (1), number of IPv4 groups
(2) and of IPv6 groups (2), and the groups. All in network byte order.
"""

import struct
from collections.abc import Iterator, Mapping

from tulle.datapath.multicast.record import MAX_GROUPS, Group, Interest, is_ipv4, parse_group
from tulle.errors import BadMessage
from tulle.mesh.peername import PeerName, name_bytes

FORMAT = 1
_HEAD = struct.Struct("!6sQBHH")
_EVERYTHING = 1


def encode(interests: Mapping[PeerName, Interest]) -> bytes:
    return bytes([FORMAT]) + b"".join(_record(name, interests[name]) for name in sorted(interests))


def decode(payload: bytes) -> dict[PeerName, Interest] | None:
    """Parse a message; None if its format is from a later version. Raises BadMessage."""
    if not payload:
        raise BadMessage("an empty message about multicast groups")
    return dict(_records(payload)) if payload[0] == FORMAT else None


def _record(name: PeerName, interest: Interest) -> bytes:
    four = sorted(group[12:] for group in interest.groups if is_ipv4(group))
    six = sorted(group for group in interest.groups if not is_ipv4(group))
    flags = _EVERYTHING if interest.everything else 0
    head = _HEAD.pack(name_bytes(name), interest.version, flags, len(four), len(six))
    return b"".join([head, *four, *six])


def _records(payload: bytes) -> Iterator[tuple[PeerName, Interest]]:
    offset = 1
    while offset < len(payload):
        if len(payload) - offset < _HEAD.size:
            raise BadMessage("a message about multicast groups ends early")
        packed_name, version, flags, four, six = _HEAD.unpack_from(payload, offset)
        offset += _HEAD.size
        end = offset + 4 * four + 16 * six
        name = PeerName(int.from_bytes(packed_name, "big"))
        if end > len(payload):
            raise BadMessage("a message about multicast groups ends early")
        if four + six <= MAX_GROUPS:
            yield name, Interest(version, _groups(payload[offset:end], four), bool(flags & _EVERYTHING))
        offset = end


def _groups(packed: bytes, four: int) -> frozenset[Group]:
    middle = 4 * four
    short = [packed[at : at + 4] for at in range(0, middle, 4)]
    long = [packed[at : at + 16] for at in range(middle, len(packed), 16)]
    return frozenset(parse_group(encoded) for encoded in (*short, *long))
