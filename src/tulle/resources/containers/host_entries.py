"""The entries of one host in the channel of containers: a map that only this host writes, as a CRDT.

Each change gets the host's next version, and the higher version of an entry wins. A removal leaves a
tombstone. To limit their number, the host raises its *floor*, which says: every entry up to this version is
removed, unless it is listed here. So a floor travels only in a complete list of the host's entries, while a
single change travels alone, and costs the same however many containers the host has.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import NamedTuple

HASH_SIZE = 8
_ENTRY_OVERHEAD = 64
"""Bytes that count for an entry beside its key and body, so that a limit on bytes limits their number too."""


class Entry(NamedTuple):
    """``body`` is an encoded value, or empty in a tombstone. Of two entries, the greater one wins."""

    version: int
    body: bytes


class Update(NamedTuple):
    """A change of a host's entries: the new floor, and the new entry for each key; None deletes the key."""

    floor: int
    entries: Mapping[str, Entry | None]


class HostEntries:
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
        """What another copy changes here; None if nothing. With a ``floor``, ``entries`` are complete."""
        new_floor = max(self.floor, floor or 0)
        changes: dict[str, Entry | None] = {}
        if floor is not None:
            for key, entry in self.entries.items():
                if entry.version <= floor and (key not in entries or not entry.body):
                    changes[key] = None
        for key, entry in entries.items():
            known = self.entries.get(key)
            is_newer = entry.version > self.floor if known is None else entry > known
            if is_newer and (entry.body or entry.version > new_floor):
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
