"""One DNS record of one container: an element of the names CRDT.

Entries are never deleted from the shared state, only replaced: removing a name writes a tombstone with a
higher version. The larger of two entries always wins, so peers agree even if changes arrive in any order,
twice or late. Only the peer that created an entry (its origin) may change it.
"""

from ipaddress import IPv4Address
from typing import NamedTuple

import msgspec

from tulle.mesh.peername import PeerName


class Key(NamedTuple):
    """Identifies an entry. ``hostname`` is fully qualified, with a final dot, in the case that its origin
    used."""

    hostname: str
    origin: PeerName
    container: str
    address: int

    @property
    def ip(self) -> IPv4Address:
        return IPv4Address(self.address)


class Entry(msgspec.Struct, frozen=True):
    """The state of a key.

    ``version`` counts the changes by the origin. ``tombstone`` is zero for a live name, otherwise the Unix
    time of its removal, for Weave Net. Nothing expires by it, and it only orders removals of one version.
    """

    key: Key
    version: int
    tombstone: int

    @property
    def live(self) -> bool:
        """Whether the name exists and resolves."""
        return self.tombstone == 0

    def replaces(self, other: Entry) -> bool:
        """Whether this entry is newer than ``other``: a total order on the states of a key."""
        return (self.version, self.tombstone) > (other.version, other.tombstone)
