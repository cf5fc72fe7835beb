"""Converts isolated networks to and from their records in the state file."""

from collections.abc import Iterable, Iterator

import msgspec

from tulle.errors import BadMessage
from tulle.events import Save
from tulle.networks.channel import Entry
from tulle.networks.network import id_of, parse_body

KIND = "network"


def network_record(ident: str, entry: Entry | None) -> Save:
    """The record of a network; None deletes it."""
    return Save(KIND, ident, None if entry is None else msgspec.msgpack.encode(entry))


def restored_networks(records: Iterable[tuple[str, str, bytes]]) -> Iterator[Entry]:
    """Read the stored networks. Invalid records are skipped, because other hosts have these networks too."""
    for kind, key, value in records:
        if kind != KIND:
            continue
        try:
            entry = msgspec.msgpack.decode(value, type=Entry)
            # Parsing all tombstones would double the start time. The check of the ID detects damage in them.
            if not entry.removed:
                parse_body(entry.body)
        except msgspec.MsgspecError, BadMessage:
            continue
        if id_of(entry.body) == key:
            yield entry
