"""Digests of all live DNS records, with which two peers find out cheaply whether and where their copies
differ.

Records are spread over buckets. A bucket is the exclusive or of the hashes of its records. Two peers whose
digests differ find the differing buckets with one message, and then send each other the records in those
buckets.

Tombstones are left out. A peer needs a tombstone only if it still has the live record, and that record
already makes the digests differ.
"""

from collections.abc import Iterable
from hashlib import blake2b

from tulle.names.entry import Entry, Key

BUCKETS = 64
_SIZE = 8


class NamesDigest:
    """A hash of each bucket of entries, updated with every change."""

    def __init__(self) -> None:
        self._buckets = [0] * BUCKETS

    def toggle(self, entry: Entry) -> None:
        """Add this entry to its bucket, or remove it if it is there already."""
        self._buckets[_bucket(entry.key)] ^= _entry_hash(entry)

    def without(self, entries: Iterable[Entry]) -> NamesDigest:
        """A copy from which these entries are removed."""
        digest = NamesDigest()
        digest._buckets = self._buckets.copy()
        for entry in entries:
            digest.toggle(entry)
        return digest

    def whole(self) -> bytes:
        """A hash of all buckets."""
        return blake2b(self.fine(), digest_size=16).digest()

    def fine(self) -> bytes:
        """The *fine* digest: the hashes of all buckets, one after another."""
        return b"".join(bucket.to_bytes(_SIZE, "big") for bucket in self._buckets)

    def differing(self, fine: bytes, keys: Iterable[Key]) -> list[Key]:
        """The ``keys`` whose buckets differ from the other peer's ``fine``. Raises ValueError."""
        if len(fine) != BUCKETS * _SIZE:
            raise ValueError("a fine digest of the names has another length")
        theirs = [int.from_bytes(fine[at : at + _SIZE], "big") for at in range(0, len(fine), _SIZE)]
        different = {number for number in range(BUCKETS) if theirs[number] != self._buckets[number]}
        return [key for key in keys if _bucket(key) in different]


def _bucket(key: Key) -> int:
    return _hash(key, 1) % BUCKETS


def _entry_hash(entry: Entry) -> int:
    return _hash((*entry.key, entry.version), _SIZE)


def _hash(values: tuple[object, ...], size: int) -> int:
    raw = "\0".join(map(str, values)).encode("utf-8", "surrogatepass")
    return int.from_bytes(blake2b(raw, digest_size=size).digest(), "big")
