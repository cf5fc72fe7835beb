"""Publishes this host's WireGuard public key, signed with its host key, and looks up the other hosts' keys.

Because of that signature, WireGuard authenticates the sending host itself. The cluster's password plays no
part, so traffic continues when it changes. When a host is revoked, other hosts no longer use its WireGuard
key.

A host's address *inside* the tunnel is a hash of its WireGuard public key. Two hosts with the same address
inside are taken for clones of one machine, and their key is not used.
"""

from collections import Counter

from tulle import remedies
from tulle.datapath.wireguard import inside_address
from tulle.hkdf import expand
from tulle.membership.channel import MembersChannel
from tulle.mesh.peername import PeerName
from tulle.node.nat_traversal.agreement import public_key

PUBLISHED = "wireguard"
"""The name under which members publish their keys."""

_SIZE = 32


def private_key(seed: bytes) -> bytes:
    """Derive a host's private WireGuard key from the seed of its host key, clamped as the kernel does."""
    key = expand(seed, b"tulle wireguard key 1")
    # Clamping for X25519 clears the three lowest bits and the highest bit, and sets the second highest.
    return bytes([key[0] & 0b1111_1000, *key[1:31], (key[31] & 0b0111_1111) | 0b0100_0000])


class WireguardKeys:
    """The WireGuard keys of all members. ``me`` and ``private``: this host's peer ID and private key."""

    def __init__(self, me: PeerName, private: bytes, members: MembersChannel) -> None:
        self._me = me
        self.public = public_key(private)
        self._members = members
        self._seen: object = None
        """``members.view`` at the last call of ``changed``. It is a new object after each change of the
        members.
        """
        self._owners: Counter[str] = Counter()
        """How many hosts have each address inside WireGuard."""
        self.addresses: frozenset[str] = frozenset()
        """The addresses of all members inside WireGuard."""
        members.publish(PUBLISHED, self.public)
        self.changed()

    def changed(self) -> bool:
        """Reread the members' keys. Returns whether they may have changed since the last call."""
        view = self._members.view
        if view is self._seen:
            return False
        self._seen = view
        hosts = (*view.keys, *view.ephemeral)  # the peer IDs of the members, and of the ephemeral hosts
        others = [self._members.published(name, PUBLISHED) for name in hosts if name != self._me]
        self._owners = Counter(inside_address(key) for key in (self.public, *others) if key)
        self.addresses = frozenset(self._owners)
        return True

    def identify(self, peer: PeerName) -> bytes | str:
        """A peer's public key as bytes, or else a text that says why it cannot be used."""
        key = self._members.published(peer, PUBLISHED)
        if key is None or len(key) != _SIZE:
            return "the peer has not announced its WireGuard key yet"
        if self._owners[inside_address(key)] > 1:
            return f"another host has the same key; on the host that is a copy, {remedies.REJOIN}"
        return key
