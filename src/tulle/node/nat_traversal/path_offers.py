"""The messages with which two peers arrange a direct path through their NATs (UDP hole punching).

Unknown versions and kinds come from newer peers, and are ignored. Sizes are bytes, numbers big-endian::

    every message       version 1 | kind 1 | attempt 8
    offer and answer    ... | public key 32 | candidates | signature 64 (only in version 3)
    candidate           origin 1 | address 16 (4 in version 1) | port 2
"""

import struct
from enum import IntEnum
from ipaddress import IPv6Address, ip_address
from typing import NamedTuple

import msgspec

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.errors import BadMessage
from tulle.membership.host_key import SIGNATURE_SIZE
from tulle.mesh.peer_addresses import is_ipv6

IPV4_ONLY, BOTH_FAMILIES, SIGNED = 1, 2, 3
"""The versions of offers and answers. The other messages have version 1."""
KEY_SIZE = 32
MAX_CANDIDATES = 16

_HEAD = struct.Struct(">BBQ")
_CANDIDATES = {
    IPV4_ONLY: (struct.Struct(">B4sH"), 8),
    BOTH_FAMILIES: (struct.Struct(">B16sH"), MAX_CANDIDATES),
    SIGNED: (struct.Struct(">B16sH"), MAX_CANDIDATES),
}
"""The layout of a candidate, and their maximum number, by version."""


class Origin(IntEnum):
    """How a peer knows its own address: from an interface, or from other peers that see it."""

    LOCAL = 0
    SEEN = 1


class Candidate(NamedTuple):
    """A UDP address at which a peer may be reached."""

    origin: Origin
    endpoint: UdpAddress


class _KeyAndAddresses(msgspec.Struct, frozen=True):
    attempt: int
    key: bytes
    candidates: tuple[Candidate, ...]
    version: int = IPV4_ONLY
    signature: bytes = b""


class Offer(_KeyAndAddresses, frozen=True):
    """Offers an attempt."""


class Answer(_KeyAndAddresses, frozen=True):
    """Accepts an offer of the same version."""


class Go(msgspec.Struct, frozen=True):
    """Starts the attempt: the receiver sends immediately, the sender when this message should have
    arrived."""

    attempt: int


class Nudge(msgspec.Struct, frozen=True):
    """Requests an offer, because an attempt may succeed now."""


Message = Offer | Answer | Go | Nudge

_OFFER, _ANSWER, _GO, _NUDGE = 1, 2, 3, 4


def encode(message: Message) -> bytes:
    """The message as bytes; version 1 has only the candidates with IPv4 addresses."""
    match message:
        case Offer() | Answer():
            kind = _OFFER if isinstance(message, Offer) else _ANSWER
            head = _HEAD.pack(message.version, kind, message.attempt)
            candidates = _encode_candidates(message.candidates, message.version)
            return head + message.key + candidates + message.signature
        case Go(attempt):
            return _HEAD.pack(IPV4_ONLY, _GO, attempt)
        case Nudge():
            return _HEAD.pack(IPV4_ONLY, _NUDGE, 0)


def decode(data: bytes) -> Message | None:
    """Parse a message; None if it is of an unknown kind. Raises BadMessage."""
    if len(data) < _HEAD.size:
        raise BadMessage("a rendezvous message is too short")
    version, kind, attempt = _HEAD.unpack_from(data)
    rest = data[_HEAD.size :]
    if kind in (_OFFER, _ANSWER) and version in _CANDIDATES:
        made = Offer if kind == _OFFER else Answer
        end = -SIGNATURE_SIZE if version == SIGNED else len(rest)
        return made(attempt, rest[:KEY_SIZE], _decode_candidates(rest[:end], version), version, rest[end:])
    if version != IPV4_ONLY or kind not in (_GO, _NUDGE):
        return None
    if rest:
        raise BadMessage("a rendezvous message is too long")
    return Go(attempt) if kind == _GO else Nudge()


def _encode_candidates(candidates: tuple[Candidate, ...], version: int) -> bytes:
    layout, limit = _CANDIDATES[version]
    if version == IPV4_ONLY:
        rows = [(origin, ip, port) for origin, (ip, port) in candidates if not is_ipv6(ip)]
    else:
        rows = [(origin, _mapped(ip), port) for origin, (ip, port) in candidates]
    return b"".join(layout.pack(origin, ip_address(ip).packed, port) for origin, ip, port in rows[:limit])


def _decode_candidates(data: bytes, version: int) -> tuple[Candidate, ...]:
    """The candidates after a key. Raises BadMessage."""
    layout, limit = _CANDIDATES[version]
    rows = data[KEY_SIZE:]
    if len(data) < KEY_SIZE or len(rows) % layout.size:
        raise BadMessage("a rendezvous message ends in the middle")
    if len(rows) > limit * layout.size:
        raise BadMessage("a rendezvous message has too many addresses")
    return tuple(_candidate(*row) for row in layout.iter_unpack(rows))


def _candidate(origin: int, packed: bytes, port: int) -> Candidate:
    if origin not in (Origin.LOCAL, Origin.SEEN):
        raise BadMessage("an address of a rendezvous message has an unknown origin")
    ip = ip_address(packed)
    mapped = ip.ipv4_mapped if isinstance(ip, IPv6Address) else None
    return Candidate(Origin(origin), UdpAddress(str(mapped or ip), port))


def _mapped(ip: str) -> str:
    """The address as an IPv6 address."""
    return ip if is_ipv6(ip) else f"::ffff:{ip}"
