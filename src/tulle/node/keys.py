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
from collections.abc import Set
from functools import partial
from random import Random
from typing import NamedTuple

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


class OwnKeys:
    """This host's private keys, and the deadlines of their renewal. A deadline is infinite while not set."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        seed = rng.randbytes(KEY_SIZE)
        self.current, self.next = hkdf.expand(seed, b"first"), hkdf.expand(seed, b"second")
        self.previous = b""  # empty except in the ``OVERLAP`` after a renewal
        self.renewals = 0
        self.renew_at = math.inf  # set outside the overlap
        self.drop_previous_at = math.inf  # set during the overlap

    def schedule_renewal(self, since: float) -> None:
        random_number = int.from_bytes(public_key(self.current), "little")  # hosts renew at different times
        self.renew_at = renewal_time(since, random_number)

    def renew(self, now: float) -> None:
        self.previous, self.current, self.next = self.current, self.next, self._rng.randbytes(KEY_SIZE)
        self.renewals += 1
        self.renew_at, self.drop_previous_at = math.inf, now + OVERLAP

    def drop_previous(self, now: float) -> None:
        self.previous, self.drop_previous_at = b"", math.inf
        self.schedule_renewal(since=now - OVERLAP)  # counted from the last renewal


class _PeerKeys(NamedTuple):
    """One peer's public keys. The sleeve accepts all three, as frames and gossip may overtake each other."""

    current: bytes
    next: bytes | None
    previous: bytes | None

    def previous_after(self, published: bytes) -> bytes | None:
        """The peer's previous key, now that it publishes this key as its current key."""
        if published == self.next:  # it has renewed
            return self.current
        return self.previous if published == self.current else None


class _KeylessPeers:
    """Finds the keyless ``peers``: the non-members that have announced no key within ``KEY_DELAY``."""

    def __init__(self) -> None:
        self.peers: frozenset[PeerName] = frozenset()
        self.deadlines: dict[PeerName, float] = {}  # of the new peers whose keys may still be in flight
        self._had_key: set[PeerName] = set()  # the peers with an unsigned key at any time

    def update(self, non_members: set[PeerName], with_key: Set[PeerName], now: float) -> None:
        if len(self._had_key) > MAX_PEERS:  # limit the set, because ephemeral hosts keep coming and going
            self._had_key &= non_members
        self._had_key |= non_members & with_key
        candidates = non_members - self._had_key
        deadlines = {peer: self.deadlines.get(peer, now + KEY_DELAY) for peer in candidates - self.peers}
        self.deadlines = {peer: deadline for peer, deadline in deadlines.items() if now < deadline}
        self.peers = frozenset(candidates - self.deadlines.keys())


class PublicKeys(PeerValues):
    """The gossip channel "tulle-keys". ``collect`` returns all keys for the sleeve."""

    name = "tulle-keys"
    what = "public keys"

    def __init__(self, me: PeerName, uid: int, mtu: int, rng: Random, members: MembersChannel) -> None:
        self._private = OwnKeys(rng)
        super().__init__(me, uid, public_key(self._private.current))
        self._mtu = mtu
        self._members = members
        self._last_inputs: tuple[int, object, object] = (-1, None, None)
        """The channel's change counter, the members' view, and ``relay_only`` at the last ``collect``."""
        self._last_command: EncryptEndToEnd | None = None  # so that ``collect`` returns only changes
        self._peer_keys: dict[PeerName, _PeerKeys] = {}
        self._keyless = _KeylessPeers()
        self._publish()

    def tick(self, now: Instant) -> None:
        """When it is due, renew the key pair; ``OVERLAP`` seconds later, drop the previous one."""
        super().tick(now)
        private = self._private
        if private.renew_at == private.drop_previous_at == math.inf:  # nothing is set before the first tick
            private.schedule_renewal(since=now.mono)
        if private.renew_at <= now.mono:
            self.renew(now)
        elif private.drop_previous_at <= now.mono:
            if self._members.published(self._me, SIGNED) == public_key(private.current):
                private.drop_previous(now.mono)
                self.generation += 1
            else:  # the new key is not published yet: an ephemeral host needs a permanent host for that
                private.drop_previous_at = now.mono + OVERLAP

    def renew(self, now: Instant) -> bool:
        """Change to the next key pair. Returns False if the last renewal is too recent."""
        if self._private.previous:
            return False
        self._private.renew(now.mono)
        self.generation += 1
        assert self._own is not None  # this host's record in the channel
        self._own = self._own._replace(value=public_key(self._private.current))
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
        self._peer_keys = self._read_keys(others)
        non_members = others.difference(view.keys, view.ephemeral)
        self._keyless.update(non_members, self._records.keys(), now.mono)
        other_keys = {
            peer: (keys.next, keys.previous) if keys.previous else (keys.next,)
            for peer, keys in self._peer_keys.items()
            if keys.next
        }
        private = self._private
        own = [KeyPair(private.renewals, partial(self._shared_secret, private.current))]
        if private.previous:
            own.append(KeyPair(private.renewals - 1, partial(self._shared_secret, private.previous)))
        command = EncryptEndToEnd(
            me=self._me,
            mtu=self._mtu,
            keys={peer: keys.current for peer, keys in self._peer_keys.items()},
            own=tuple(own),
            keyless=self._keyless.peers,
            other_keys=other_keys,
            relay_only=relay_only,
        )
        before, self._last_command = self._last_command, command
        return [] if command == before else [command]

    def next_deadline(self) -> float:
        own_deadlines = self._private.renew_at, self._private.drop_previous_at
        return min(super().next_deadline(), *own_deadlines, *self._keyless.deadlines.values())

    def _publish(self) -> None:
        self._members.publish(SIGNED, public_key(self._private.current))
        self._members.publish(NEXT_RELAY_KEY, public_key(self._private.next))

    def _read_keys(self, peers: set[PeerName]) -> dict[PeerName, _PeerKeys]:
        """The signed keys of these peers. Peers without a key are left out."""
        keys = {}
        for peer in peers:
            if current := self._members.published(peer, SIGNED):
                old = self._peer_keys.get(peer)
                previous = old.previous_after(current) if old else None
                keys[peer] = _PeerKeys(current, self._members.published(peer, NEXT_RELAY_KEY), previous)
        return keys

    def protects(self, peer: PeerName) -> bool:
        """Whether relays can never read frames to this peer: they are encrypted, or dropped without a key."""
        return peer not in self._keyless.peers

    def _shared_secret(self, private: bytes, peer: PeerName, key: bytes) -> bytes | None:
        """The secret shared with a peer that has this key; None if the key is invalid."""
        me, other = End(self._me, public_key(private)), End(peer, key)
        try:
            return common_secret(private, me, other, None, _PURPOSE)
        except BadMessage, ValueError:
            return None
