"""The messages with which an ephemeral host asks to renew its lease, and a permanent host grants that."""

import msgspec

from tulle.membership.statement import Statement
from tulle.mesh.gossip.packed_message import pack, unpack

GRANT_CONTEXT = b"tulle lease 1"
"""Signed with each grant, so that the signature is valid for no other purpose."""
NONCE_SIZE = 16
_FORMAT = 1


class Renewal(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """An ephemeral host's request to extend its lease. ``nonce`` ties the grant to this request.

    ``blocks``: a digest of the address ranges that the sender believes it owns. ``description``: its signed
    statement about itself. The grantor compares both with its own copies.
    """

    nonce: bytes
    blocks: bytes
    description: Statement


class Grant(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A permanent host's signature of the encoded ``Renewal`` with this nonce."""

    nonce: bytes
    signature: bytes


def encode(message: Renewal | Grant) -> bytes:
    return pack(_FORMAT, message)


def decode(payload: bytes) -> Renewal | Grant | None:
    """Parse a message; None if it has a later format. Raises BadMessage."""
    message: Renewal | Grant | None = unpack(payload, _FORMAT, Renewal | Grant, "a lease")
    return message
