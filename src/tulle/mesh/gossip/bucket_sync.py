"""Synchronizes a large gossip channel with a new neighbour by sending only the records in which they may
differ.

A host that stores a channel on disk still has nearly all records after a restart, so sending the complete
state would be wasteful. Instead, the records are divided into ``BUCKETS`` buckets:

1. The sender requests the neighbour's hashes.
2. The neighbour replies with one hash for each bucket.
3. The sender sends its records of the buckets whose hashes differ.

That takes a round trip, so small states are sent whole.

Message format: the channel's name, a zero byte, and in a reply the hashes.
"""

from collections.abc import Hashable, Mapping
from hashlib import blake2b
from typing import Protocol, runtime_checkable

from tulle.errors import BadMessage
from tulle.mesh.channel import Channel, Keys
from tulle.mesh.links.connection import Link

CHANNEL = "tulle-buckets"
BUCKETS, _HASH_SIZE = 64, 16
_REQUEST, _REPLY = "request", "reply"


@runtime_checkable
class Fingerprinted(Protocol):
    """A channel that can be synchronized by buckets. The first byte of a fingerprint selects its bucket."""

    def fingerprints(self) -> Mapping[Hashable, bytes]:
        """By key, a hash or signature of each record. All have the same length."""


class BucketSync:
    """Requests, computes and compares the bucket hashes. It only queues messages, so the caller must flush
    the connection after each call.
    """

    def __init__(self) -> None:
        self._channels: dict[str, Fingerprinted] = {}

    def add_channel(self, channel: Channel) -> None:
        if isinstance(channel, Fingerprinted):
            self._channels[channel.name] = channel

    def send_state(self, link: Link, name: str) -> None:
        """Make sure that the neighbour gets all our records of this channel."""
        channel = self._channels.get(name)
        can_reply = link.hello is not None and {CHANNEL, name} <= link.hello.channels
        if can_reply and channel is not None and len(channel.fingerprints()) > BUCKETS:
            link.queue.add_gossip(CHANNEL, frozenset({(name, _REQUEST)}))
        else:
            link.queue.add_full(name)

    def encode(self, queued: Keys) -> list[bytes]:
        """The payloads for the queued keys, each a channel name with ``_REQUEST`` or ``_REPLY``."""
        payloads = []
        for name, channel in self._channels.items():
            header = name.encode() + b"\0"
            if (name, _REQUEST) in queued:
                payloads.append(header)
            if (name, _REPLY) in queued:
                payloads.append(header + b"".join(_bucket_hashes(channel.fingerprints())))
        return payloads

    def receive(self, link: Link, payload: bytes) -> None:
        """Reply to a request with our hashes, or to a reply with the differing records. Raises BadMessage."""
        raw_name, _, their_hashes = payload.partition(b"\0")
        name = raw_name.decode(errors="replace")
        if name not in self._channels or len(their_hashes) not in (0, BUCKETS * _HASH_SIZE):
            raise BadMessage("bucket hashes have the wrong length, or are for a channel without buckets")
        if not their_hashes:
            link.queue.add_gossip(CHANNEL, frozenset({(name, _REPLY)}))
        elif keys := _differing_keys(self._channels[name].fingerprints(), their_hashes):
            link.queue.add_gossip(name, keys)


def _differing_keys(fingerprints: Mapping[Hashable, bytes], their_hashes: bytes) -> Keys:
    """The keys of our records in the buckets whose hash differs from the neighbour's."""
    differing = {
        bucket
        for bucket, our_hash in enumerate(_bucket_hashes(fingerprints))
        if not their_hashes.startswith(our_hash, bucket * _HASH_SIZE)
    }
    return frozenset(key for key, fingerprint in fingerprints.items() if _bucket(fingerprint) in differing)


def _bucket_hashes(fingerprints: Mapping[Hashable, bytes]) -> list[bytes]:
    hashers = [blake2b(digest_size=_HASH_SIZE) for _ in range(BUCKETS)]
    for fingerprint in sorted(fingerprints.values()):
        hashers[_bucket(fingerprint)].update(fingerprint)
    return [hasher.digest() for hasher in hashers]


def _bucket(fingerprint: bytes) -> int:
    return fingerprint[0] % BUCKETS
