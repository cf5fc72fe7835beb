"""The base class of the gossip channels in which each peer publishes one value of 32 bytes, such as its
version of tulle.

A peer's record also has its UID, which changes with each start of its daemon. A value is ignored unless that
UID matches the peer's UID in the topology, so values from an earlier run have no effect. Peers without the
channel (Weave Net) have no value.

A message is a byte for its format, then for each peer: peer ID (6 bytes), version (8), UID (8), and value
(32).
"""

import struct
from collections.abc import Mapping
from typing import NamedTuple

from tulle.errors import BadMessage
from tulle.mesh.gossip.peer_records import PeerRecords
from tulle.mesh.peername import PeerName, name_bytes

_FORMAT = 1
_RECORD = struct.Struct(">6sQQ32s")


class PeerValue(NamedTuple):
    version: int  # of this record; it increases with each change
    uid: int
    value: bytes

    @property
    def order(self) -> tuple[int, int, bytes]:
        """The sort key: the newer value has the greater key."""
        return self


class PeerValues(PeerRecords[PeerValue]):
    """A channel of such values. ``uid`` is our current UID, ``value`` our value.

    ``PeerRecords`` merges and gossips the records. It provides ``_records``, by peer; ``_own``, what our
    record should contain; ``_known``, the peers of the topology; and ``generation``, which counts changes.
    """

    name: str
    what: str
    """What the values are, such as "versions", for error messages."""

    def __init__(self, me: PeerName, uid: int, value: bytes) -> None:
        super().__init__(me)
        self._own = self._records[me] = PeerValue(1, uid, value)

    def topology_changed(self) -> None:
        """Count this as a change of the values: a peer may have restarted, which voids its old value."""
        self.generation += 1

    def value_of(self, peer: PeerName) -> bytes | None:
        """The value of a peer since its last start; None if it has none."""
        record = self._own if peer == self._me else self._records.get(peer)
        known = self._known.get(peer)  # its description in the topology
        return record.value if record is not None and known is not None and record.uid == known.uid else None

    def _encode(self, records: Mapping[PeerName, PeerValue]) -> bytes:
        packed = (_RECORD.pack(name_bytes(name), *records[name]) for name in sorted(records))
        return bytes([_FORMAT]) + b"".join(packed)

    def _decode(self, payload: bytes) -> Mapping[PeerName, PeerValue] | None:
        """The records in a message; None if it has a later version's format. Raises BadMessage."""
        has_partial_record = (len(payload) - 1) % _RECORD.size != 0  # after the byte for the format
        if not payload or (payload[0] == _FORMAT and has_partial_record):
            raise BadMessage(f"a message about {self.what} ends early")
        if payload[0] != _FORMAT:
            return None
        unpacked = _RECORD.iter_unpack(payload[1:])
        return {PeerName(int.from_bytes(name, "big")): PeerValue(*rest) for name, *rest in unpacked}
