"""Signs the offers and answers of NAT traversal with the host key, and verifies those of peers.

Without a signature, only the secret of both host keys authenticates them. Either key yields that secret, so a
relay with a host's stolen key could pose as any other host towards it.
"""

from typing import TypeVar

from msgspec.structs import replace

from tulle.membership.channel import MembersChannel
from tulle.membership.host_key import verify
from tulle.mesh.peername import PeerName, name_bytes
from tulle.node.nat_traversal.path_offers import SIGNED, Answer, Offer, encode

NEXT_RELAY_KEY = "relayed-next"
"""The name of a value in a host's signed membership record, which here serves as the flag "this host signs
its offers": every version that publishes the value does so. A record has room for only eight values, so there
is no separate flag. A relay cannot remove it from the signed record."""

_CONTEXT = b"tulle rendezvous 3"
_Message = TypeVar("_Message", Offer, Answer)


class OfferSignatures:
    """Signs this host's messages, and rejects unsigned ones from peers that are known to sign.

    ``members`` None: this host has no key. ``offered_key``: the key in the offer that is answered.
    """

    def __init__(self, me: PeerName, members: MembersChannel | None) -> None:
        self._me = me
        self._members = members

    def are_required(self, peer: PeerName) -> bool:
        return self._members is not None and self._members.published(peer, NEXT_RELAY_KEY) is not None

    def sign(self, message: _Message, peer: PeerName, offered_key: bytes = b"") -> _Message:
        """The message with a signature, if its version has one."""
        if message.version != SIGNED or self._members is None:
            return message
        signature = self._members.own.sign(_CONTEXT, _signed_data(message, self._me, peer, offered_key))
        return replace(message, signature=signature)

    def accepts(self, message: Offer | Answer, peer: PeerName, offered_key: bytes = b"") -> bool:
        if message.version != SIGNED:
            return not self.are_required(peer)
        key = None if self._members is None else self._members.view.key_of(peer)
        data = _signed_data(message, peer, self._me, offered_key)
        return key is not None and verify(key, _CONTEXT, data, message.signature)


def _signed_data(message: Offer | Answer, sender: PeerName, receiver: PeerName, offered_key: bytes) -> bytes:
    return name_bytes(sender) + name_bytes(receiver) + encode(replace(message, signature=b"")) + offered_key
