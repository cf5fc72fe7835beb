"""Encodes and decodes DNS records in Weave Net's format.

Weave Net's process exits when a message has a key twice (``checkAndPanic`` in Weave Net 2.8's
nameserver/entry.go). Weave Net also keeps its entries sorted, and version 2.8 sorts the entries that it
receives. So ``encode`` takes a mapping, in which keys are unique, and sorts it.
"""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from tulle.mesh.gossip.numbers import is_peer, is_version
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol.weave import gob
from tulle.names.entry import Entry, Key

_ENTRY = gob.Struct(
    "Entry",
    (
        ("ContainerID", gob.STRING),
        ("Origin", gob.UINT),
        ("Addr", gob.UINT),
        ("Hostname", gob.STRING),
        ("Version", gob.INT),
        ("Tombstone", gob.INT),
    ),
)
_MESSAGE = gob.Struct("GossipData", (("Timestamp", gob.INT), ("Entries", gob.Slice(_ENTRY, "Entries"))))

MAX_ADDRESS = 0xFFFFFFFF
MAX_NAME_LENGTH, MAX_CONTAINER_LENGTH = 255, 1024
"""Limits for received entries, in characters: of a DNS name (RFC 1035, 2.3.4), and of a container's id. Both
are above the limits for tulle's own names.
"""

MAX_CHARACTERS = 2_400_000
"""Limit for the characters of all entries in one message. Even at 4 bytes each in UTF-8, they stay below the
mesh's limit of 10 MiB.
"""

_OTHER_FIELDS = 50  # an allowance, in characters, for the numeric fields of each entry


class NamesMessage(NamedTuple):
    """A message: its Unix time by the sender's clock, and entries."""

    timestamp: int
    entries: list[Entry]


def encode(timestamp: int, entries: Mapping[Key, Entry]) -> bytes:
    rows = [_row(entries[key]) for key in sorted(entries)]
    return gob.encode((_MESSAGE, {"Timestamp": timestamp, "Entries": rows}))


def encode_parts(timestamp: int, entries: Iterable[Entry]) -> list[bytes]:
    """Encode entries, whose keys must be unique, as several messages if they exceed ``MAX_CHARACTERS``."""
    parts: list[dict[Key, Entry]] = []
    room = 0
    for entry in entries:
        size = len(entry.key.hostname) + len(entry.key.container) + _OTHER_FIELDS
        if size > room:
            parts.append({})
            room = MAX_CHARACTERS
        parts[-1][entry.key] = entry
        room -= size
    return [encode(timestamp, part) for part in parts]


def decode(payload: bytes) -> NamesMessage:
    """Parse a message. Raises BadMessage.

    Invalid entries are left out, for example with names that are too long. A key may occur several times.
    """
    (message,) = gob.decode(payload, _MESSAGE)
    entries = [_entry(row) for row in message["Entries"]]
    return NamesMessage(message["Timestamp"], [entry for entry in entries if _is_valid(entry)])


def _is_valid(entry: Entry) -> bool:
    hostname, container = entry.key.hostname, entry.key.container
    short = len(hostname) <= MAX_NAME_LENGTH and len(container) <= MAX_CONTAINER_LENGTH
    numbers = is_peer(entry.key.origin) and entry.key.address <= MAX_ADDRESS and is_version(entry.version)
    return short and numbers


def _row(entry: Entry) -> dict[str, object]:
    key = entry.key
    return {
        "ContainerID": key.container,
        "Origin": key.origin,
        "Addr": key.address,
        "Hostname": key.hostname,
        "Version": entry.version,
        "Tombstone": entry.tombstone,
    }


def _entry(row: dict[str, Any]) -> Entry:
    key = Key(row["Hostname"], PeerName(row["Origin"]), row["ContainerID"], row["Addr"])
    return Entry(key, row["Version"], row["Tombstone"])
