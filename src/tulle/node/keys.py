"""Gossips the public keys of all peers, for end-to-end encryption over relays.

Each daemon creates a key pair when it starts (X25519), and announces the public key. Hosts with a host key
sign it, so no other host can announce a key for them, and the password is not needed. For older versions, the
key is also in a channel of its own, and the shared secret depends on the password.

Keys from before a peer's last start are ignored, because it no longer has the private key.
"""

from collections.abc import Mapping
from random import Random

from tulle.datapath.sleeve.commands import EncryptEndToEnd
from tulle.errors import BadMessage
from tulle.host_keys.channel import MembersChannel
from tulle.mesh.peername import PeerName
from tulle.node.nat_traversal.agreement import End, common_secret, public_key
from tulle.node.nat_traversal.path_offers import KEY_SIZE
from tulle.node.peer_values import PeerValues

SIGNED = "relayed"
"""The name under which members publish their keys."""

_PURPOSE, _SIGNED_PURPOSE = b"tulle end to end 1", b"tulle end to end 2"
_SIGNED = b"s"


class PublicKeys(PeerValues):
    """The channel "tulle-keys". ``uid`` is our current UID; ``rng`` creates our key.

    ``members`` None: this host has no host key, like older versions.
    """

    name = "tulle-keys"
    what = "public keys"

    def __init__(
        self,
        me: PeerName,
        uid: int,
        password: bytes,
        mtu: int,
        rng: Random,
        members: MembersChannel | None = None,
    ) -> None:
        self._private = rng.randbytes(32)
        self._public = public_key(self._private)
        super().__init__(me, uid, self._public)
        self._first_password = password
        self._mtu = mtu
        self._members = members
        self._seen: tuple[int, object] = (-1, None)
        """The generation, and the members' data, at the last ``collect``."""
        self._keys: Mapping[PeerName, bytes] | None = None
        """The keys that the sleeve has."""
        if members is not None:
            members.publish(SIGNED, self._public)

    def collect(self) -> list[EncryptEndToEnd]:
        """The keys for the sleeve, if they have changed."""
        view = self._members.view if self._members is not None else None
        if self._seen[0] == self.generation and self._seen[1] is view:
            return []
        self._seen, before = (self.generation, view), self._keys
        self._keys = {name: key for name in self._known if (key := self._key_of(name)) and name != self._me}
        return (
            [EncryptEndToEnd(self._me, self._mtu, self._keys, self._common)] if self._keys != before else []
        )

    def knows(self, peer: PeerName) -> bool:
        """Whether frames to this peer are encrypted end to end over relays."""
        return peer != self._me and self._key_of(peer) is not None

    def _key_of(self, peer: PeerName) -> bytes | None:
        """The key of a peer; with an additional byte if it is signed."""
        signed = self._members.published(peer, SIGNED) if self._members is not None else None
        return self.value_of(peer) if signed is None else signed + _SIGNED

    def _common(self, peer: PeerName, key: bytes) -> bytes | None:
        """The secret shared with a peer that has this key; None if the key is invalid."""
        public, is_signed = key[:KEY_SIZE], len(key) > KEY_SIZE
        password, purpose = (None, _SIGNED_PURPOSE) if is_signed else (self._password(), _PURPOSE)
        me, other = End(self._me, self._public), End(peer, public)
        try:
            return common_secret(self._private, me, other, password, purpose)
        except (BadMessage, ValueError):
            return None

    def _password(self) -> bytes:
        """The current password, on which secrets shared with older versions depend."""
        return self._first_password if self._members is None else self._members.password
