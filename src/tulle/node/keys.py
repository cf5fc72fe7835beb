"""Manages the keys with which the sleeve encrypts relayed frames end to end, so that a relay cannot read
them.

Each daemon has an X25519 key pair. Two hosts derive their shared secret from their key pairs. A host
publishes its public key in two places:

- In its signed membership description. Other hosts use only this copy, so no host can announce a key for
  another.
- Unsigned, in the gossip channel of this module. This copy only shows that the peer runs tulle.

The key pair is renewed regularly, and no frame is lost while gossip spreads the renewal: peers know the next
public key in advance, and this host still decrypts with its previous private key for a while.

If a peer's key is missing, relayed frames to it are dropped. The exception is a *keyless* peer, such as Weave
Net, which is not a member and has never announced a key. Its frames are relayed without end-to-end
encryption.

The base class ``PeerValues`` gossips the unsigned keys. It keeps them in ``_records``, the topology's peers
in ``_known``, and a change counter in ``generation``.
"""

import math
from collections.abc import Mapping
from functools import partial
from random import Random

from tulle import hkdf
from tulle.datapath.sleeve.key_ring import EncryptEndToEnd, KeyPair
from tulle.errors import BadMessage
from tulle.instant import Instant
from tulle.membership.channel import MembersChannel
from tulle.mesh.links.key_renewal import renewal_time
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import MAX_PEERS
from tulle.node.nat_traversal.agreement import End, common_secret, public_key
from tulle.node.nat_traversal.path_offers import KEY_SIZE
from tulle.node.peer_values import PeerValues

SIGNED, NEXT_RELAY_KEY = "relayed", "relayed-next"
"""The names under which members publish their current and their next key."""

OVERLAP = 300.0
"""Seconds for which the previous key pair stays valid. No further renewal happens in this time."""

KEY_DELAY = 5.0
"""Seconds that a new peer in the topology gets to announce a key, before it is taken to be keyless."""

_PURPOSE = b"tulle end to end 2"


class PublicKeys(PeerValues):
    """The gossip channel "tulle-keys". It also renews this host's key pair, and ``collect`` returns all keys
    for the sleeve.
    """

    name = "tulle-keys"
    what = "public keys"

    def __init__(self, me: PeerName, uid: int, mtu: int, rng: Random, members: MembersChannel) -> None:
        self._rng = rng
        # This host's previous, current and next private key
        seed = rng.randbytes(KEY_SIZE)
        self._private, self._next_private = hkdf.expand(seed, b"first"), hkdf.expand(seed, b"second")
        self._previous_private = b""  # empty except in the ``OVERLAP`` after a renewal
        self._renewals = 0
        self._step_at = math.inf
        """When to drop the previous key pair if there is one, and otherwise when to renew the current pair.
        """
        super().__init__(me, uid, public_key(self._private))
        self._mtu = mtu
        self._members = members
        self._last_inputs: tuple[int, object, object] = (-1, None, None)
        """The channel's change counter, the members' view, and ``relay_only`` at the last ``collect``."""
        self._last_command: EncryptEndToEnd | None = None  # so that ``collect`` returns only changes

        # The public keys of the peers
        self._keys: Mapping[PeerName, bytes] = {}  # the current key of each peer
        self._next_keys: Mapping[PeerName, bytes] = {}  # the key of each peer after its next renewal
        self._previous_keys: dict[PeerName, bytes] = {}
        """The key of each peer before its last renewal. Frames with that key may arrive after the renewal's
        gossip.
        """

        # A non-member that has never had a key is *awaited* for ``KEY_DELAY``, and is then keyless.
        self._had_key: set[PeerName] = set()  # the peers with an unsigned key at any time
        self._awaited_until: dict[PeerName, float] = {}
        self._keyless: frozenset[PeerName] = frozenset()
        self._publish()

    def tick(self, now: Instant) -> None:
        """When it is due, renew the key pair; ``OVERLAP`` seconds later, drop the previous one."""
        super().tick(now)
        if self._step_at == math.inf:  # the first tick
            self._schedule_renewal(now.mono)
        if now.mono < self._step_at:
            return
        if not self._previous_private:
            self.renew(now)
        elif self._members.published(self._me, SIGNED) == public_key(self._private):
            self._previous_private = b""  # the overlap is over
            self.generation += 1
            self._schedule_renewal(now.mono - OVERLAP)  # counted from the last renewal
        else:  # the new key is not published yet: an ephemeral host needs a permanent host for that
            self._step_at = now.mono + OVERLAP

    def renew(self, now: Instant) -> bool:
        """Change to the next key pair. Returns False if the last renewal is too recent."""
        if self._previous_private:
            return False
        self._previous_private, self._private = self._private, self._next_private
        self._next_private = self._rng.randbytes(KEY_SIZE)
        self._renewals += 1
        self.generation += 1
        self._step_at = now.mono + OVERLAP
        assert self._own is not None  # this host's record in the channel
        self._own = self._own._replace(value=public_key(self._private))
        self._announce(now)
        self._publish()
        return True

    def collect(self, now: Instant, relay_only: frozenset[PeerName] = frozenset()) -> list[EncryptEndToEnd]:
        """The command that gives the sleeve its keys; an empty list if nothing has changed.

        ``relay_only``: the peers to which no direct path is expected. It is only passed on to the sleeve.
        """
        view = self._members.view
        generation, last_view, last_relay_only = self._last_inputs
        is_same = generation == self.generation and last_view is view and last_relay_only == relay_only
        if is_same and now.mono < self.next_deadline():
            return []
        self._last_inputs = self.generation, view, relay_only
        others = self._known.keys() - {self._me}  # the topology's peers
        self._read_keys(others)
        self._find_keyless(others.difference(view.keys, view.ephemeral), now.mono)
        other_keys = {  # besides a peer's current key, the sleeve accepts its next and its previous one
            peer: (key, self._previous_keys[peer]) if peer in self._previous_keys else (key,)
            for peer, key in self._next_keys.items()
        }
        own = [KeyPair(self._renewals, partial(self._shared_secret, self._private))]
        if self._previous_private:
            own.append(KeyPair(self._renewals - 1, partial(self._shared_secret, self._previous_private)))
        command = EncryptEndToEnd(
            me=self._me,
            mtu=self._mtu,
            keys=self._keys,
            own=tuple(own),
            keyless=self._keyless,
            other_keys=other_keys,
            relay_only=relay_only,
        )
        before, self._last_command = self._last_command, command
        return [] if command == before else [command]

    def next_deadline(self) -> float:
        return min(super().next_deadline(), self._step_at, *self._awaited_until.values())

    def _schedule_renewal(self, since: float) -> None:
        random_number = int.from_bytes(public_key(self._private), "little")  # hosts renew at different times
        self._step_at = renewal_time(since, random_number)

    def _publish(self) -> None:
        self._members.publish(SIGNED, public_key(self._private))
        self._members.publish(NEXT_RELAY_KEY, public_key(self._next_private))

    def _read_keys(self, peers: set[PeerName]) -> None:
        """Update the peers' current, previous and next keys. A peer has renewed if it uses its next key."""
        published = self._members.published
        before = self._keys
        self._keys = {peer: key for peer in peers if (key := published(peer, SIGNED))}
        # A peer's previous key stays while its current key is unchanged. A renewal replaces it.
        unchanged = [peer for peer in self._previous_keys if self._keys.get(peer) == before[peer]]
        renewed = [peer for peer, next_key in self._next_keys.items() if self._keys.get(peer) == next_key]
        self._previous_keys = {peer: self._previous_keys[peer] for peer in unchanged}
        self._previous_keys |= {peer: before[peer] for peer in renewed}
        self._next_keys = {peer: key for peer in self._keys if (key := published(peer, NEXT_RELAY_KEY))}

    def _find_keyless(self, non_members: set[PeerName], now: float) -> None:
        """Update ``_keyless``: the non-members that have announced no key within ``KEY_DELAY``."""
        if len(self._had_key) > MAX_PEERS:  # limit the set, because ephemeral hosts keep coming and going
            self._had_key &= non_members
        self._had_key |= non_members & self._records.keys()
        candidates = non_members - self._had_key
        undecided = candidates - self._keyless  # their keys may still be in flight
        deadlines = {peer: self._awaited_until.get(peer, now + KEY_DELAY) for peer in undecided}
        self._awaited_until = {peer: deadline for peer, deadline in deadlines.items() if now < deadline}
        self._keyless = frozenset(candidates - self._awaited_until.keys())

    def protects(self, peer: PeerName) -> bool:
        """Whether relays can never read frames to this peer: they are encrypted, or dropped without a key."""
        return peer not in self._keyless

    def _shared_secret(self, private: bytes, peer: PeerName, key: bytes) -> bytes | None:
        """The secret shared with a peer that has this key; None if the key is invalid."""
        me, other = End(self._me, public_key(private)), End(peer, key)
        try:
            return common_secret(private, me, other, None, _PURPOSE)
        except BadMessage, ValueError:
            return None
