"""Signs the offers and answers of NAT traversal with the host key, and verifies peers' signatures.

Without signatures, an exchange between A and B would be authenticated only by the secret that follows from
both host keys. Either private key is enough to compute that secret. So a relay that has stolen A's key could
pose as B, or as any other host, towards A.
"""

from msgspec.structs import replace

from tulle.membership.channel import MembersChannel
from tulle.membership.host_key import verify
from tulle.mesh.peername import PeerName, name_bytes
from tulle.node.nat_traversal.path_offers import SIGNED, UNSIGNED, Answer, Offer, encode

_CONTEXT = b"tulle rendezvous 3"


class OfferSignatures:
    """Signs this host's messages, and verifies peers' signatures.

    ``members`` is None in an unauthenticated cluster, which uses no signatures. For an answer, pass the
    public key of its offer as ``offered_key``. It is signed too, which ties the answer to that offer.
    """

    def __init__(self, me: PeerName, members: MembersChannel | None) -> None:
        self._me = me
        self._members = members

    @property
    def version(self) -> int:
        """The version of this host's offers."""
        return UNSIGNED if self._members is None else SIGNED

    def sign[Message: (Offer, Answer)](
        self, message: Message, peer: PeerName, offered_key: bytes = b""
    ) -> Message:
        """The message with a signature, if its version has one."""
        if message.version != SIGNED or self._members is None:
            return message
        signature = self._members.own.sign(_CONTEXT, _signed_data(message, self._me, peer, offered_key))
        return replace(message, signature=signature)

    def accepts(self, message: Offer | Answer, peer: PeerName, offered_key: bytes = b"") -> bool:
        """Whether the peer has signed this message. An unauthenticated cluster accepts only unsigned ones."""
        if message.version != SIGNED:
            return self._members is None
        key = None if self._members is None else self._members.view.key_of(peer)
        data = _signed_data(message, peer, self._me, offered_key)
        return key is not None and verify(key, _CONTEXT, data, message.signature)


def _signed_data(message: Offer | Answer, sender: PeerName, receiver: PeerName, offered_key: bytes) -> bytes:
    return name_bytes(sender) + name_bytes(receiver) + encode(replace(message, signature=b"")) + offered_key
