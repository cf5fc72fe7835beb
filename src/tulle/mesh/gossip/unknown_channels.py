"""Forwards the messages of channels that this peer does not know.

Such a channel usually comes from a later version. Its payloads cannot be parsed, so their hashes serve as
keys. Each payload is forwarded once, and is stored for ``KEEP_SECONDS``, the time in which neighbours may
send it again. The storage is limited: if it is full, the oldest payload is deleted, and may then be forwarded
twice, or not at all to a slow neighbour.
"""

from collections import OrderedDict
from collections.abc import Hashable
from hashlib import blake2b

import msgspec

from tulle.instant import Instant
from tulle.mesh.channel import NO_KEYS, Keys, Merged, Outgoing
from tulle.mesh.peername import PeerName

KEEP_SECONDS = 30.0
MAX_BYTES = 4 * 1024 * 1024
MAX_PAYLOADS = 4096


class _Payload(msgspec.Struct, frozen=True):
    dialect: str  # the name of the encoding of the connection on which it arrived
    payload: bytes
    at: float  # its arrival, on the monotonic clock


class UnknownChannel:
    """A channel that only forwards; see ``tulle.mesh.channel.Channel``."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.outbox: list[Outgoing] = []
        self._payloads: OrderedDict[Hashable, _Payload] = OrderedDict()
        self._bytes = 0

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        """Nothing: this channel has no state."""
        return []

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        """The stored payloads with these keys, if they arrived in this ``dialect``."""
        payloads = [payload for key, payload in self._payloads.items() if key in keys]
        return [payload.payload for payload in payloads if payload.dialect == dialect]

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Store a payload. It is new if it was not received recently."""
        self._forget(now)
        key = blake2b(payload, digest_size=16, person=dialect.encode()[:16]).digest()
        known = key in self._payloads
        if not known:
            self._payloads[key] = _Payload(dialect, payload, now.mono)
            self._bytes += len(payload)
            self._forget(now)
        keys: Keys = frozenset((key,))
        return Merged(received=keys, fresh=NO_KEYS if known else keys)

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Ignore a unicast."""

    def _forget(self, now: Instant) -> None:
        """Delete the payloads that have expired, and the oldest ones beyond the limits."""
        while self._payloads:
            oldest = next(iter(self._payloads.values()))
            crowded = self._bytes > MAX_BYTES or len(self._payloads) > MAX_PAYLOADS
            if not crowded and now.mono - oldest.at < KEEP_SECONDS:
                return
            self._payloads.popitem(last=False)
            self._bytes -= len(oldest.payload)
