"""Encodes the topology for tulle peers.

A description that we already have is recognized by its version, and its connections are not parsed again. A
new description is forwarded as the bytes that arrived. So each description is parsed and written only once,
however many neighbours send or need it.

A payload is a sequence of records, one for each description. These are the fields of a record, with their
sizes in bytes; numbers are big-endian::

    peer ID 6 | uid 8 | version 8 | short id 2 (0xffff: none) | form 1
    length of the nickname 2 | length of the connections 4 | nickname in UTF-8 | connections

Each connection has the other end's peer ID (6 bytes), flags (2 bytes: 1 outbound, 2 established) and an
address. The record's *form* says how all its addresses are written. In form 0, each is an IPv4 address (4
bytes) and a port (2). In form 1, which a record needs if it has any other address, each is a length byte and
text.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from ipaddress import IPv4Address
from struct import Struct

from tulle.errors import BadMessage
from tulle.mesh.peer_summary import ConnectionSummary, PeerSummary, is_valid_nickname
from tulle.mesh.peername import PeerName, format_name
from tulle.mesh.short_ids import SHORT_IDS
from tulle.mesh.topology.topology import MAX_CONNECTIONS, MAX_PEERS, supersedes

CHANNEL = "tulle-peers"

_HEAD = Struct(">6sQQHBHI")  # a record's fields before the nickname
_IPV4 = Struct(">QIH")  # a connection in form 0: ``_NAME_AND_FLAGS``, address, port
_NAME_AND_FLAGS = Struct(">Q")  # the peer ID and the flags of a connection, as one number
_NO_SHORT_ID = 0xFFFF
_IPV4_FORM, _TEXT_FORM = 0, 1
_OUTBOUND, _ESTABLISHED = 1, 2
_CACHE_SIZE = 1 << 15
"""Cached connections. Most of them are also in the next description of the same peer."""


class Descriptions:
    """Encodes and decodes descriptions, and caches their bytes. ``known``: a live view of the topology's."""

    def __init__(self, known: Mapping[PeerName, PeerSummary]) -> None:
        self._known = known
        self._cached: dict[PeerName, tuple[PeerSummary, bytes]] = {}

    def encode(self, peers: Iterable[PeerSummary]) -> bytes:
        return b"".join(map(self._record, peers))

    def decode(self, payload: bytes) -> list[PeerSummary]:
        """The descriptions in a payload, one for each peer. Raises BadMessage.

        Only new versions are parsed completely. For a version that we already have, the list contains our own
        object. For an older version, it contains a description without nickname and connections.
        """
        peers: dict[PeerName, PeerSummary] = {}
        connection_count = start = 0
        while start < len(payload):
            peer, start = self._read(payload, start)
            if peer.name in peers or len(peers) == MAX_PEERS:
                raise BadMessage(f"a peer is described twice, or more than {MAX_PEERS} are")
            peers[peer.name] = peer
            connection_count += len(peer.connections)
            if connection_count > MAX_CONNECTIONS:
                raise BadMessage(f"more than {MAX_CONNECTIONS} connections are described")
        return list(peers.values())

    def forget(self, names: Iterable[PeerName]) -> None:
        """These peers were removed from the topology."""
        for name in names:
            self._cached.pop(name, None)

    def _record(self, peer: PeerSummary) -> bytes:
        """The bytes of this description, from the cache if possible."""
        kept = self._cached.get(peer.name)
        if kept is not None and kept[0] is peer:
            return kept[1]
        return self._cache(peer, _write(peer))

    def _cache(self, peer: PeerSummary, record: bytes) -> bytes:
        if len(self._cached) >= MAX_PEERS:
            self._cached.clear()
        self._cached[peer.name] = peer, record
        return record

    def _read(self, payload: bytes, start: int) -> tuple[PeerSummary, int]:
        """The description that starts here, and the start of the next one."""
        if len(payload) - start < _HEAD.size:
            raise BadMessage("a description of a peer is cut off")
        raw_name, uid, version, short_id, form, nickname_size, body_size = _HEAD.unpack_from(payload, start)
        end = start + _HEAD.size + nickname_size + body_size
        if end > len(payload):
            raise BadMessage("a description of a peer is cut off")
        ours = self._known.get(int.from_bytes(raw_name, "big"))  # type: ignore[call-overload]
        if ours is not None and (ours.version, ours.uid, ours.short_id) == (version, uid, short_id):
            return ours, end  # the version that we have
        head = _read_head(raw_name, uid, version, short_id)
        if ours is not None and not supersedes(head, ours):  # not newer, so the rest need not be parsed
            is_older = supersedes(ours, head)  # otherwise it has the version that we have
            return (head if is_older else ours), end
        record = payload[start:end]
        peer = _read_rest(head, record, form, connections_at=_HEAD.size + nickname_size)
        self._cache(peer, record)
        return peer, end


def _read_head(raw_name: bytes, uid: int, version: int, short_id: int) -> PeerSummary:
    """A description without nickname and connections, which take most of the time to parse."""
    name = _name(int.from_bytes(raw_name, "big"))
    if SHORT_IDS <= short_id < _NO_SHORT_ID:
        raise BadMessage(f"the short id of peer {format_name(name)} has more than 12 bits")
    return PeerSummary(name, "", uid, version, None if short_id == _NO_SHORT_ID else short_id, ())


def _read_rest(head: PeerSummary, record: bytes, form: int, connections_at: int) -> PeerSummary:
    try:
        nickname = record[_HEAD.size : connections_at].decode()
    except UnicodeDecodeError:
        nickname = "\0"  # refused below
    if not is_valid_nickname(nickname):
        raise BadMessage(f"the nickname of peer {format_name(head.name)} is too long or not printable")
    connections = _read_connections(form, record[connections_at:])
    names = {connection.name for connection in connections}
    if len(names) < len(connections) or head.name in names:
        raise BadMessage(f"peer {format_name(head.name)} lists a connection twice, or one to itself")
    return PeerSummary(head.name, nickname, head.uid, head.version, head.short_id, connections)


def _read_connections(form: int, body: bytes) -> tuple[ConnectionSummary, ...]:
    if form == _TEXT_FORM:
        return tuple(_read_text_form(body))
    if form != _IPV4_FORM or len(body) % _IPV4.size:
        raise BadMessage("the connections of a peer are not in a form that we know")
    return tuple(_read_ipv4_form(body[at : at + _IPV4.size]) for at in range(0, len(body), _IPV4.size))


@lru_cache(maxsize=_CACHE_SIZE)
def _read_ipv4_form(entry: bytes) -> ConnectionSummary:
    name_and_flags, ip, port = _IPV4.unpack(entry)
    return _connection(name_and_flags, f"{IPv4Address(ip)}:{port}")


def _read_text_form(body: bytes) -> Iterator[ConnectionSummary]:
    at = 0
    while at < len(body):
        start = at + _NAME_AND_FLAGS.size + 1  # after the length byte
        if start > len(body) or (end := start + body[start - 1]) > len(body):
            raise BadMessage("a connection of a peer is cut off")
        address = body[start:end].decode("latin-1")
        if not (address.isascii() and address.isprintable()):
            raise BadMessage("an address of a peer is none")
        yield _connection(_NAME_AND_FLAGS.unpack_from(body, at)[0], address)
        at = end


def _connection(name_and_flags: int, address: str) -> ConnectionSummary:
    flags = name_and_flags & 0xFFFF
    if flags & ~(_OUTBOUND | _ESTABLISHED):
        raise BadMessage("a connection of a peer has flags that we do not know")
    outbound, established = bool(flags & _OUTBOUND), bool(flags & _ESTABLISHED)
    return ConnectionSummary(_name(name_and_flags >> 16), address, outbound, established)


def _name(number: int) -> PeerName:
    if not number:
        raise BadMessage("a peer's name is all zero")
    return PeerName(number)


def _write(peer: PeerSummary) -> bytes:
    nickname = peer.nickname.encode()
    packed = [_packed_ipv4(connection.address) for connection in peer.connections]  # None for other addresses
    form = _IPV4_FORM if all(packed) else _TEXT_FORM
    body = b"".join(
        _NAME_AND_FLAGS.pack(_name_and_flags(connection))
        + (ipv4 if form == _IPV4_FORM and ipv4 else _text(connection.address))
        for connection, ipv4 in zip(peer.connections, packed, strict=True)
    )
    short_id = _NO_SHORT_ID if peer.short_id is None else peer.short_id
    raw_name = peer.name.to_bytes(6, "big")
    head = _HEAD.pack(raw_name, peer.uid, peer.version, short_id, form, len(nickname), len(body))
    return head + nickname + body


def _name_and_flags(connection: ConnectionSummary) -> int:
    flags = (_OUTBOUND if connection.outbound else 0) | (_ESTABLISHED if connection.established else 0)
    return (connection.name << 16) | flags


@lru_cache(maxsize=_CACHE_SIZE)
def _packed_ipv4(text: str) -> bytes | None:
    """IPv4 address and port as six bytes; None if they would not be decoded to the same text."""
    host, _, port = text.partition(":")
    try:
        ip, number = IPv4Address(host), int(port)
    except ValueError:
        return None
    if text != f"{ip}:{number}" or not 0 <= number < 1 << 16:
        return None
    return ip.packed + number.to_bytes(2, "big")


def _text(address: str) -> bytes:
    raw = address.encode("ascii")
    return bytes((len(raw),)) + raw
