"""The keys with which the sleeve encrypts relayed frames end to end.

Each host gossips a public key. Two hosts derive a shared secret from one host's key pair and the other host's
public key. ``node.keys`` gathers the keys, and passes them to ``host.sleeve`` as ``EncryptEndToEnd``.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from tulle.mesh.peername import PeerName


@dataclass(frozen=True, slots=True)
class KeyPair:
    """One of our key pairs, without its private key. ``generation`` increases with each new pair."""

    generation: int
    secret_with: Callable[[PeerName, bytes], bytes | None] = field(repr=False, compare=False)
    """Returns the secret that we share with the owner of a public key, or None."""


class Pairing(NamedTuple):
    """One of our key pairs, and a public key of a peer. Together they make a shared secret."""

    generation: int
    peer_key: bytes


@dataclass(frozen=True, slots=True)
class EncryptEndToEnd:
    """Set the end-to-end keys, so that a relay cannot read the frames that it forwards for us.

    Hosts renew their keys, and gossip takes time to deliver the new ones. So a received frame may also use
    our previous key pair, or one of the peer's ``other_keys``: its next or its previous key.
    """

    me: PeerName
    mtu: int
    """The overlay's MTU: encrypted frames travel in packets like ordinary container traffic."""
    keys: Mapping[PeerName, bytes]
    """The peers' public keys."""
    own: tuple[KeyPair, ...]
    """Our valid key pairs, the current one first."""
    keyless: frozenset[PeerName] = frozenset()
    """The peers that are no members and have never announced a key, such as Weave Net. Frames to them are
    relayed without end-to-end encryption. Frames to any other peer that is missing in ``keys`` are dropped.
    """
    other_keys: Mapping[PeerName, tuple[bytes, ...]] = field(default_factory=dict)
    relay_only: frozenset[PeerName] = frozenset()
    """No direct path is expected to these peers, so new TCP connections get an MSS that suits a relay."""

    @property
    def generations(self) -> tuple[int, ...]:
        return tuple(pair.generation for pair in self.own)

    def pairings(self, peer: PeerName) -> list[Pairing]:
        """All keys that are valid with a peer. The first pairing is for sending."""
        keys = (self.keys[peer], *self.other_keys.get(peer, ())) if peer in self.keys else ()
        return [Pairing(generation, key) for generation in self.generations for key in keys]

    def secret(self, peer: PeerName, pairing: Pairing) -> bytes | None:
        """Compute the secret of a valid pairing, which takes 0.1 ms. None if the peer's key is insecure."""
        (pair,) = (pair for pair in self.own if pair.generation == pairing.generation)
        return pair.secret_with(peer, pairing.peer_key)
