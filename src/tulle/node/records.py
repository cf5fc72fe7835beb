"""Encodes and restores what a node saves to rejoin the mesh after a restart: its short id, the neighbours to
dial again, and its address book, which has the known addresses of all hosts.

A stored record is (kind, key, value), and the event ``Save`` writes one.
"""

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from tulle.datapath.tables import SHORT_IDS, ShortId
from tulle.events import Save
from tulle.mesh.mesh_events import Address, HostAddresses
from tulle.mesh.peer_addresses import encode_address, parse_address
from tulle.mesh.peername import PeerName, format_name, parse_name

_KIND, _SHORT_ID_KEY, _PEERS_KEY = "node", "short-id", "peers"
ADDRESS_BOOK = "address-book"
BookRow = tuple[str, list[str], str, list[str], list[str]]
"""A stored entry of the address book: the peer ID, then ``announced``, ``subnet``, ``dialled`` and
``guessed`` of ``HostAddresses``.
"""
_SHORT_ID_DIGITS = 4


def saved_values(records: Iterable[tuple[str, str, bytes]], kind: str, key: str) -> Iterator[bytes]:
    return (value for its_kind, its_key, value in records if (its_kind, its_key) == (kind, key))


def short_id_record(short_id: ShortId) -> Save:
    return Save(_KIND, _SHORT_ID_KEY, str(short_id).encode())


def restored_short_id(records: Iterable[tuple[str, str, bytes]]) -> ShortId | None:
    for value in saved_values(records, _KIND, _SHORT_ID_KEY):
        if value.isdigit() and len(value) <= _SHORT_ID_DIGITS and int(value) < SHORT_IDS:
            return ShortId(int(value))
    return None


def known_peers_record(peers: Mapping[PeerName, Address]) -> Save:
    """The record of the peers to which the node connects after a restart."""
    rows = [(format_name(peer), encode_address(address)) for peer, address in peers.items()]
    return Save(_KIND, _PEERS_KEY, msgspec.json.encode(rows))


def restored_known_peers(records: Iterable[tuple[str, str, bytes]]) -> dict[PeerName, Address]:
    """The stored peers; none if the record is invalid."""
    peers: dict[PeerName, Address] = {}
    for value in saved_values(records, _KIND, _PEERS_KEY):
        try:
            rows = msgspec.json.decode(value, type=list[tuple[str, str]])
            peers = {parse_name(name): at for name, text in rows if (at := parse_address(text)) is not None}
        except ValueError:
            return {}
    return peers


def address_book_record(entries: Mapping[PeerName, HostAddresses]) -> Save:
    """The record of the hosts that the node searches for after a restart."""
    rows: list[BookRow] = [
        (
            format_name(peer),
            _texts(entry.announced),
            entry.subnet,
            _texts(entry.dialled),
            _texts(entry.guessed),
        )
        for peer, entry in entries.items()
    ]
    return Save(_KIND, ADDRESS_BOOK, msgspec.json.encode(rows))


def restored_address_book(records: Iterable[tuple[str, str, bytes]]) -> dict[PeerName, HostAddresses]:
    """The stored entries; none if the record is invalid."""
    value = next(saved_values(records, _KIND, ADDRESS_BOOK), b"[]")
    try:
        return {
            parse_name(name): HostAddresses(_parsed(announced), subnet, _parsed(dialled), _parsed(guessed))
            for name, announced, subnet, dialled, guessed in msgspec.json.decode(value, type=list[BookRow])
        }
    except ValueError:
        return {}


def _texts(addresses: Iterable[Address]) -> list[str]:
    return list(map(encode_address, addresses))


def _parsed(texts: Iterable[str]) -> tuple[Address, ...]:
    return tuple(filter(None, map(parse_address, texts)))
