"""Gossips the public keys of all peers, for end-to-end encryption over relays.

Each daemon creates a key pair when it starts (X25519), and announces the public key. Hosts with a host key
sign it, so no other host can announce a key for them, and the password is not needed. For older versions, the
key is also in a channel of its own, and the shared secret depends on the password.

Keys from before a peer's last start are ignored, because it no longer has the private key.

A missing key fails closed: frames are dropped. The exception is a *keyless* peer, such as Weave Net, which is
no member and has never announced a key.
"""

import math
from collections.abc import Mapping
from random import Random

from tulle.datapath.sleeve.commands import EncryptEndToEnd
from tulle.errors import BadMessage
from tulle.host_keys.channel import MembersChannel
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import MAX_PEERS
from tulle.node.nat_traversal.agreement import End, common_secret, public_key
from tulle.node.nat_traversal.path_offers import KEY_SIZE
from tulle.node.peer_values import PeerValues

SIGNED = "relayed"
"""The name under which members publish their keys."""

KEY_DELAY = 5.0
"""Seconds within which the key of a new peer follows its description in the topology."""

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
        self._had_key: set[PeerName] = set()
        """The peers with an unsigned key at any time."""
        self._awaited_until: dict[PeerName, float] = {}
        self._keyless: frozenset[PeerName] = frozenset()
        if members is not None:
            members.publish(SIGNED, self._public)

    def collect(self, now: Instant) -> list[EncryptEndToEnd]:
        """The keys for the sleeve, if they have changed."""
        view = self._members.view if self._members is not None else None
        if self._seen[0] == self.generation and self._seen[1] is view and now.mono < self.next_deadline():
            return []
        self._seen, before = (self.generation, view), (self._keys, self._keyless)
        others = self._known.keys() - {self._me}
        self._keys = {name: key for name in others if (key := self._key_of(name))}
        self._find_keyless(others.difference(view.keys, view.ephemeral) if view else others, now.mono)
        if (self._keys, self._keyless) == before:
            return []
        return [EncryptEndToEnd(self._me, self._mtu, self._keys, self._common, self._keyless)]

    def next_deadline(self) -> float:
        """When ``tick`` or ``collect`` has something to do."""
        return min(super().next_deadline(), min(self._awaited_until.values(), default=math.inf))

    def _find_keyless(self, non_members: set[PeerName], now: float) -> None:
        if len(self._had_key) > MAX_PEERS:  # ephemeral hosts come and go without end
            self._had_key &= non_members
        self._had_key |= non_members & self._records.keys()
        candidates = non_members - self._had_key
        deadlines = {
            peer: self._awaited_until.get(peer, now + KEY_DELAY) for peer in candidates - self._keyless
        }
        self._awaited_until = {peer: deadline for peer, deadline in deadlines.items() if now < deadline}
        self._keyless = frozenset(candidates - self._awaited_until.keys())

    def protects(self, peer: PeerName) -> bool:
        """Whether relayed frames to this peer are encrypted for it, or else dropped."""
        return peer not in self._keyless

    def _key_of(self, peer: PeerName) -> bytes | None:
        """The key of a peer; with an additional byte if it is signed."""
        if self._members is None or not self._members.has_key(peer):
            return self.value_of(peer)
        signed = self._members.published(peer, SIGNED)  # any relay could forge the unsigned key
        return None if signed is None else signed + _SIGNED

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
