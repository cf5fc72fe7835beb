"""One DNS record of one container: an element of the names CRDT.

Removing a name does not delete its entry, but replaces it by a tombstone with a higher version. Of two
entries with the same key, the higher version always wins, so peers agree even if changes arrive in any order,
twice or late. Only the peer that created an entry (its origin) may change it.
"""

from ipaddress import IPv4Address
from typing import NamedTuple

import msgspec

from tulle.mesh.peername import PeerName


class Key(NamedTuple):
    """Identifies an entry. ``hostname`` is fully qualified, with a final dot, and keeps the upper and lower
    case with which it was registered.
    """

    hostname: str
    origin: PeerName  # the host that has registered the name
    container: str  # the container's id
    address: int  # IPv4

    @property
    def ip(self) -> IPv4Address:
        return IPv4Address(self.address)


class Entry(msgspec.Struct, frozen=True):
    """The state of a key.

    The origin increases ``version`` with each change. ``tombstone`` is zero for a live name. For a removed
    name it is the Unix time of the removal, as Weave Net expects. tulle expires nothing by that time, and
    only uses it to break the tie between two entries of the same version.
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
