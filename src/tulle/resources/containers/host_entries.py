"""The entries of one host in the channel "tulle-containers": a map that only that host writes, as a CRDT.

Each change gets the host's next version, and the higher version of an entry wins. A removal leaves a
tombstone. To get rid of tombstones, the host raises its *floor*, a version that is sent only with the
complete list of its entries. A receiver deletes every entry that the list lacks and whose version is at most
the floor.

An ordinary change is sent alone and without a floor, so its cost does not grow with the number of containers.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import NamedTuple

HASH_SIZE = 8
_ENTRY_OVERHEAD = 64
"""Bytes that are added to the size of each entry, so that a size limit also limits the number of entries."""


class Entry(NamedTuple):
    """``body`` is an encoded value, or empty in a tombstone. Of two entries, the greater one wins."""

    version: int
    body: bytes


class Update(NamedTuple):
    """A change of a host's entries: the new floor, and the new entry for each key; None deletes the key."""

    floor: int
    entries: Mapping[str, Entry | None]


class HostEntries:
    """One copy of a host's map. To merge another copy, compute its ``news``, and ``apply`` them."""

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self.floor = 0
        self.last_version = 0
        """The highest version or floor so far."""
        self.size = 0
        """The bytes of the entries, by ``size_of``."""
        self.tombstones = 0
        self._hash = 0  # the XOR of the entries' hashes

    def news(self, entries: Mapping[str, Entry], floor: int | None) -> Update | None:
        """The update that merges received ``entries`` into this copy; None if they change nothing.

        ``floor`` is None unless ``entries`` are the host's complete list.
        """
        new_floor = max(self.floor, floor or 0)
        changes: dict[str, Entry | None] = {}
        if floor is not None:  # up to the floor, delete tombstones and the entries that the list lacks
            for key, entry in self.entries.items():
                if entry.version <= floor and (key not in entries or not entry.body):
                    changes[key] = None
        for key, entry in entries.items():
            known = self.entries.get(key)
            # An unknown entry at or below the floor is not new: it was deleted here.
            is_newer = (entry.version > self.floor) if known is None else (entry > known)
            is_worth_storing = entry.body or entry.version > new_floor  # a tombstone only above the floor
            if is_newer and is_worth_storing:
                changes[key] = entry
            elif is_newer and known is not None:  # the floor makes this tombstone unnecessary
                changes[key] = None
        return Update(new_floor, changes) if changes or new_floor > self.floor else None

    def growth(self, update: Update) -> int:
        """By how many bytes an update would change ``size``."""
        changes = update.entries.items()
        return sum(size_of(key, entry) - size_of(key, self.entries.get(key)) for key, entry in changes)

    def apply(self, update: Update) -> None:
        self.size += self.growth(update)
        self.floor = update.floor
        self.last_version = max(self.last_version, update.floor)
        for key, entry in update.entries.items():
            if (old := self.entries.pop(key, None)) is not None:
                self._hash ^= _hash(key, old)
                self.tombstones -= not old.body
            if entry is not None:
                self.entries[key] = entry
                self._hash ^= _hash(key, entry)
                self.tombstones += not entry.body
                self.last_version = max(self.last_version, entry.version)

    def fingerprint(self) -> bytes:
        """A hash of the floor and all entries."""
        return (self._hash ^ _hash("", Entry(self.floor, b""))).to_bytes(HASH_SIZE)


def size_of(key: str, entry: Entry | None) -> int:
    return 0 if entry is None else len(key) + len(entry.body) + _ENTRY_OVERHEAD


def _hash(key: str, entry: Entry) -> int:
    data = b"%d %d %b%b" % (entry.version, len(entry.body), entry.body, key.encode())
    return int.from_bytes(blake2b(data, digest_size=HASH_SIZE).digest())
