"""The requests and replies that members send to each other on the membership channel.

A host asks for the key of a gossiped password that it cannot decrypt (``password_manager``), or for the order
in which the members joined (``seniority_exchange``).
"""

import msgspec

from tulle.errors import BadMessage
from tulle.membership.host_key import PUBLIC_SIZE
from tulle.membership.sealing import KEY_SIZE, OVERHEAD
from tulle.membership.statement import Statement
from tulle.membership.statement_contents import IDENT_SIZE
from tulle.mesh.gossip.packed_message import pack, unpack

_FORMAT = 1


class PasswordRequest(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Asks for the key that decrypts the gossiped password with the ID ``ident``.

    ``key``: the host key of the sender, for which the response is encrypted.
    """

    ident: bytes
    key: bytes


class Reply(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Answers a ``PasswordRequest``. ``share``: a one-time public key, then the password's key, encrypted for
    the requester.
    """

    ident: bytes
    share: bytes


class SeniorityRequest(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Asks in which order the members joined.

    ``key``: the sender's host key. The receiver replies only if that key belongs to the cluster.
    """

    key: bytes


class SeniorityReply(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Answers a ``SeniorityRequest``. ``memory``: the join times as the sender remembers them, in a signed
    statement that names the requester's key.
    """

    memory: Statement


Message = PasswordRequest | Reply | SeniorityRequest | SeniorityReply


def encode(message: Message) -> bytes:
    return pack(_FORMAT, message)


def decode(payload: bytes) -> Message | None:
    """Decode a message; None if it has a later format. Raises BadMessage."""
    message: Message | None = unpack(payload, _FORMAT, Message, "a password")
    if isinstance(message, PasswordRequest):
        has_right_size = len(message.key) == PUBLIC_SIZE
    elif isinstance(message, Reply):
        has_right_size = len(message.share) == KEY_SIZE + KEY_SIZE + OVERHEAD
    else:
        return message
    if len(message.ident) != IDENT_SIZE or not has_right_size:
        raise BadMessage("a message about a password has the wrong size")
    return message
