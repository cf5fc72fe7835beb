"""Encodes and decodes the topology in Weave Net's format.

The format is a gob stream with two values for each peer: the peer's own fields, then its connections.
"""

from collections.abc import Iterable
from dataclasses import replace
from functools import lru_cache
from typing import Any

from tulle.errors import BadMessage
from tulle.mesh.peer_addresses import is_encoded_ipv6
from tulle.mesh.peer_summary import ConnectionSummary, PeerSummary, is_valid_nickname
from tulle.mesh.peername import PeerName, format_name, name_bytes
from tulle.mesh.short_ids import SHORT_IDS
from tulle.mesh.wire_protocol.weave import gob

MAX_PEERS = 1 << 14
"""Maximum number of peers in a payload: four times the number of short ids."""

MAX_CONNECTIONS = 400_000
"""Maximum number of connections in a payload. Weave Net cannot send more in one message."""

MAX_ADDRESS = 255
_MAX_CACHED_SIZE = 16 * 1024
"""Maximum bytes of a peer in the cache; about 500 connections."""

_PEER = gob.Struct(
    "peerSummary",
    (
        ("NameByte", gob.BYTES),
        ("NickName", gob.STRING),
        ("UID", gob.UINT),
        ("Version", gob.UINT),
        ("ShortID", gob.UINT),
        ("HasShortID", gob.BOOL),
    ),
)
_CONNECTIONS = gob.Slice(
    gob.Struct(
        "connectionSummary",
        (
            ("NameByte", gob.BYTES),
            ("RemoteTCPAddr", gob.STRING),
            ("Outbound", gob.BOOL),
            ("Established", gob.BOOL),
        ),
    )
)


def encode_topology(peers: Iterable[PeerSummary]) -> bytes:
    encoder = gob.Encoder()
    for peer in peers:
        summary, connections = _bodies(peer)
        encoder.write(_PEER, summary)
        encoder.write(_CONNECTIONS, connections)
    return encoder.finish()


def without_dials_over_ipv6(peer: PeerSummary) -> PeerSummary:
    """A copy of this description for Weave Net, in which all IPv6 connections are marked as inbound.

    Weave Net cannot connect over IPv6, but would dial the address of each outbound connection for ever
    (``addPeerTargets`` in weaveworks/mesh's connection_maker.go).
    """
    if not any(
        connection.outbound and is_encoded_ipv6(connection.address) for connection in peer.connections
    ):
        return peer
    connections = [
        replace(connection, outbound=connection.outbound and not is_encoded_ipv6(connection.address))
        for connection in peer.connections
    ]
    return replace(peer, connections=tuple(connections))


def decode_topology(payload: bytes) -> list[PeerSummary]:
    """Decode the peers in a payload. Raises BadMessage."""
    decoder = gob.Decoder(payload)
    peers: dict[PeerName, PeerSummary] = {}
    connection_count = 0
    while decoder.more():
        summary, connections = decoder.take(), decoder.take()
        small = len(summary.message) + len(connections.message) <= _MAX_CACHED_SIZE
        peer = _cached_peer(summary, connections) if small else _read_peer(summary, connections)
        if peer.name in peers:
            raise BadMessage(f"the topology lists peer {format_name(peer.name)} twice")
        if len(peers) == MAX_PEERS:
            raise BadMessage(f"the topology lists more than {MAX_PEERS} peers")
        peers[peer.name] = peer
        connection_count += len(peer.connections)
        if connection_count > MAX_CONNECTIONS:
            raise BadMessage(f"the topology lists more than {MAX_CONNECTIONS} connections")
    return list(peers.values())


@lru_cache(maxsize=1024)
def _bodies(peer: PeerSummary) -> tuple[bytes, bytes]:
    """Encode a peer. Results are cached, because most peers do not change between messages."""
    summary = {
        "NameByte": name_bytes(peer.name),
        "NickName": peer.nickname,
        "UID": peer.uid,
        "Version": peer.version,
        "ShortID": peer.short_id or 0,
        "HasShortID": peer.short_id is not None,
    }
    connections = [
        {
            "NameByte": name_bytes(connection.name),
            "RemoteTCPAddr": connection.address,
            "Outbound": connection.outbound,
            "Established": connection.established,
        }
        for connection in peer.connections
    ]
    return gob.body(_PEER, summary), gob.body(_CONNECTIONS, connections)


def _read_peer(summary: gob.Encoded, connections: gob.Encoded) -> PeerSummary:
    fields = summary.read(_PEER)
    name = _name(fields["NameByte"])
    nickname = fields["NickName"]
    if not is_valid_nickname(nickname):
        raise BadMessage(f"the nickname of peer {format_name(name)} is too long or not printable")
    if fields["ShortID"] >= SHORT_IDS:
        raise BadMessage(f"the short id of peer {format_name(name)} has more than 12 bits")
    return PeerSummary(
        name=name,
        nickname=nickname,
        uid=fields["UID"],
        version=fields["Version"],
        short_id=fields["ShortID"] if fields["HasShortID"] else None,
        connections=_connections(name, connections.read(_CONNECTIONS)),
    )


_cached_peer = lru_cache(maxsize=1024)(_read_peer)
"""Decodes a peer. Results are cached, because gossip often repeats unchanged peers."""


def _connections(owner: PeerName, decoded: list[dict[str, Any]]) -> tuple[ConnectionSummary, ...]:
    connections: dict[PeerName, ConnectionSummary] = {}
    for item in decoded:
        name, address = _name(item["NameByte"]), item["RemoteTCPAddr"]
        if name in connections or name == owner:
            raise BadMessage(f"peer {format_name(owner)} lists a connection twice, or one to itself")
        if len(address) > MAX_ADDRESS or not (address.isascii() and address.isprintable()):
            raise BadMessage(f"peer {format_name(owner)} lists an address that is none")
        connections[name] = ConnectionSummary(name, address, item["Outbound"], item["Established"])
    return tuple(connections.values())


def _name(raw: bytes) -> PeerName:
    if len(raw) != 6 or not any(raw):
        raise BadMessage("a peer name in the topology is not six bytes, or all zero")
    return PeerName(int.from_bytes(raw, "big"))
