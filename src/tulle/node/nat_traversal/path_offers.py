"""The messages with which two peers arrange a direct path through their NATs (UDP hole punching).

One end sends an ``Offer``, the other replies with an ``Answer``, and the first end sends ``Go``. Both then
send UDP packets to each other, which is an *attempt*. A random number, ``attempt``, identifies these
messages.

Unknown versions and kinds come from newer peers, and are ignored. Sizes are bytes, numbers big-endian::

    every message       version 1 | kind 1 | attempt 8
    offer and answer    ... | public key 32 | candidates | signature 64 (only in version 3)
    candidate           origin 1 | address 16 | port 2
"""

import struct
from enum import IntEnum
from ipaddress import IPv6Address
from typing import NamedTuple

import msgspec

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.errors import BadMessage
from tulle.membership.host_key import SIGNATURE_SIZE
from tulle.mesh.peer_addresses import is_ipv6

UNSIGNED, SIGNED = 2, 3
"""The versions of offers and answers."""
_OF_OTHER_KINDS = 1
"""The version of the other messages."""
KEY_SIZE = 32
MAX_CANDIDATES = 16

_HEAD = struct.Struct(">BBQ")
_CANDIDATE = struct.Struct(">B16sH")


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
    key: bytes  # the sender's public key for this attempt
    candidates: tuple[Candidate, ...]
    version: int = UNSIGNED
    signature: bytes = b""


class Offer(_KeyAndAddresses, frozen=True):
    """Proposes an attempt, with the sender's key and addresses."""


class Answer(_KeyAndAddresses, frozen=True):
    """Accepts an offer, with the sender's key and addresses. It has the same version as the offer."""


class Go(msgspec.Struct, frozen=True):
    """Starts the attempt. The receiver begins to send UDP packets immediately. The sender waits until this
    message should have arrived.
    """

    attempt: int


class Nudge(msgspec.Struct, frozen=True):
    """Requests an offer, because an attempt may succeed now."""


Message = Offer | Answer | Go | Nudge

_OFFER, _ANSWER, _GO, _NUDGE = 1, 2, 3, 4


def encode(message: Message) -> bytes:
    match message:
        case Offer() | Answer():
            kind = _OFFER if isinstance(message, Offer) else _ANSWER
            head = _HEAD.pack(message.version, kind, message.attempt)
            candidates = _encode_candidates(message.candidates)
            return head + message.key + candidates + message.signature
        case Go(attempt):
            return _HEAD.pack(_OF_OTHER_KINDS, _GO, attempt)
        case Nudge():
            return _HEAD.pack(_OF_OTHER_KINDS, _NUDGE, 0)


def decode(data: bytes) -> Message | None:
    """Parse a message; None if it is of an unknown kind. Raises BadMessage."""
    if len(data) < _HEAD.size:
        raise BadMessage("a rendezvous message is too short")
    version, kind, attempt = _HEAD.unpack_from(data)
    rest = data[_HEAD.size :]
    if kind in (_OFFER, _ANSWER) and version in (UNSIGNED, SIGNED):
        message_type = Offer if kind == _OFFER else Answer
        signature_at = -SIGNATURE_SIZE if version == SIGNED else len(rest)
        return message_type(
            attempt,
            key=rest[:KEY_SIZE],
            candidates=_decode_candidates(rest[:signature_at]),
            version=version,
            signature=rest[signature_at:],
        )
    if version != _OF_OTHER_KINDS or kind not in (_GO, _NUDGE):
        return None
    if rest:
        raise BadMessage("a rendezvous message is too long")
    return Go(attempt) if kind == _GO else Nudge()


def _encode_candidates(candidates: tuple[Candidate, ...]) -> bytes:
    rows = candidates[:MAX_CANDIDATES]
    return b"".join(
        _CANDIDATE.pack(origin, IPv6Address(_mapped(ip)).packed, port) for origin, (ip, port) in rows
    )


def _decode_candidates(data: bytes) -> tuple[Candidate, ...]:
    """Parse the candidates in ``data``, which begins with the public key. Raises BadMessage."""
    rows = data[KEY_SIZE:]
    if len(data) < KEY_SIZE or len(rows) % _CANDIDATE.size:
        raise BadMessage("a rendezvous message ends in the middle")
    if len(rows) > MAX_CANDIDATES * _CANDIDATE.size:
        raise BadMessage("a rendezvous message has too many addresses")
    return tuple(_candidate(*row) for row in _CANDIDATE.iter_unpack(rows))


def _candidate(origin: int, packed: bytes, port: int) -> Candidate:
    if origin not in (Origin.LOCAL, Origin.SEEN):
        raise BadMessage("an address of a rendezvous message has an unknown origin")
    ip = IPv6Address(packed)
    return Candidate(Origin(origin), UdpAddress(str(ip.ipv4_mapped or ip), port))


def _mapped(ip: str) -> str:
    """The address as an IPv6 address."""
    return ip if is_ipv6(ip) else f"::ffff:{ip}"
