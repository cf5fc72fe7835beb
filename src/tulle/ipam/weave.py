"""Encodes and decodes address messages in Weave Net's format.

tulle uses this format with all peers. It is Go's ``gob`` encoding, whose types are declared first below.
Gossip and broadcasts contain a ``State``. Unicasts begin with a byte for their kind; kinds from 0x80 on are
only for tulle peers. Functions that decode raise BadMessage and nothing else.

The *election* is the IPAM bootstrap, in which the *electors* agree by Paxos on the peers that first share the
range (``paxos``). Functions that encode a state take ``me`` and ``wall``, because Weave Net's format has
fields for the sender's peer ID and its Unix time. tulle ignores both fields when it decodes.
"""

import struct
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any

import msgspec

from tulle.errors import BadMessage
from tulle.ipam.paxos import MAX_ELECTORS, MAX_ROUND, NodeId, Proposal, Vote
from tulle.ipam.ring import MAX_ENTRIES, MAX_VERSION, Entry, Range, Ring, RingInvalid
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol.weave import gob

MAX_NICKNAMES = 1 << 14
_NICKNAME_LENGTH = 255
_MAX_CACHED_BYTES = 1 << 16
"""The largest payload whose decoded state is cached, so that no peer can exhaust memory through the cache."""
_U32 = 0xFFFF_FFFF

MAX_IN_USE = 1 << 12
"""Maximum number of addresses in an ``InUse`` message. The sender requests further addresses later."""

_NAME_SLICE = gob.Slice(gob.UINT, "[]mesh.PeerName")
_NODE = gob.Struct("", (("Name", gob.UINT), ("UID", gob.UINT)))
_PROPOSAL = gob.Struct("ProposalID", (("Round", gob.UINT), ("Proposer", _NODE)))
_ACCEPTED = gob.Struct("AcceptedValue", (("Value", gob.Slice(gob.UINT, "Value")), ("Origin", _PROPOSAL)))
_VOTE = gob.Struct("", (("Promise", _PROPOSAL), ("Accepted", _PROPOSAL), ("AcceptedVal", _ACCEPTED)))
_ENTRY = gob.Struct("", (("Token", gob.UINT), ("Peer", gob.UINT), ("Version", gob.UINT), ("Free", gob.UINT)))
_RING = gob.Struct(
    "Ring",
    (
        ("Start", gob.UINT),
        ("End", gob.UINT),
        ("Peer", gob.UINT),
        ("Entries", gob.Slice(_ENTRY, "entries")),
        ("Seeds", _NAME_SLICE),
    ),
)
_STATE = gob.Struct(
    "gossipState",
    (
        ("Now", gob.INT),
        ("Nicknames", gob.Map(gob.UINT, gob.STRING, "map[mesh.PeerName]string")),
        ("Paxos", gob.Optional(gob.Map(_NODE, _VOTE, "GossipState"))),
        ("Ring", gob.Optional(_RING)),
    ),
)
_RANGE = gob.Struct("Range", (("Start", gob.UINT), ("End", gob.UINT)))


class State(msgspec.Struct, frozen=True):
    """The state of a peer.

    ``votes`` is None for peers that take no part in the election (observers, and those with a ring), and
    empty for electors that know of no votes yet. ``ring`` None: there is none yet.
    """

    nicknames: Mapping[PeerName, str] = msgspec.field(default_factory=dict)
    votes: Mapping[NodeId, Vote] | None = None
    ring: Ring | None = None


class SpaceRequest(msgspec.Struct, frozen=True):
    """Requests some free addresses of this range."""

    wanted: Range


class BlockRequest(msgspec.Struct, frozen=True):
    """An ephemeral host requests a small block of this range."""

    wanted: Range


class PieceRequest(msgspec.Struct, frozen=True):
    """An ephemeral host asks to borrow this range, which gives it one address on each isolated network."""

    piece: Range


class PieceGrant(msgspec.Struct, frozen=True):
    """The positive response to a ``PieceRequest``. The negative response is ``SpaceDenied``."""

    piece: Range


class RingUpdate(msgspec.Struct, frozen=True):
    """The sender's state, as a response."""

    state: State


class SpaceDenied(msgspec.Struct, frozen=True):
    """The sender has no free address in this range."""

    wanted: Range


class InUse(msgspec.Struct, frozen=True):
    """Containers of the sender have these addresses, which another peer owns."""

    addresses: tuple[int, ...]


class UnknownKind(msgspec.Struct, frozen=True):
    """A message of a later version, which is ignored."""

    kind: int


# The unicast messages.
Direct = SpaceRequest | RingUpdate | SpaceDenied | InUse | BlockRequest | PieceRequest | PieceGrant

# Their kinds: those of Weave Net, then those of tulle.
_SPACE_REQUEST, _RING_UPDATE, _SPACE_DENIED = 0, 1, 2
_IN_USE, _BLOCK_REQUEST, _PIECE_REQUEST, _PIECE_GRANT = 0x80, 0x81, 0x82, 0x83
# The messages that contain only a range, by their kind.
_WITH_RANGE: dict[int, Callable[[Range], Direct]] = {
    _SPACE_REQUEST: SpaceRequest,
    _SPACE_DENIED: SpaceDenied,
    _BLOCK_REQUEST: BlockRequest,
    _PIECE_REQUEST: PieceRequest,
    _PIECE_GRANT: PieceGrant,
}


def encode_state(state: State, me: PeerName, wall: float) -> bytes:
    """Encode a payload of gossip."""
    return gob.encode((_STATE, _state_value(state, me, wall)))


def decode_state(payload: bytes) -> State:
    """Decode a payload of gossip. Results are cached, because several neighbours send the same bytes."""
    return _decode_state(payload) if len(payload) <= _MAX_CACHED_BYTES else _decode_state.__wrapped__(payload)


@lru_cache(maxsize=64)
def _decode_state(payload: bytes) -> State:
    (value,) = gob.decode(payload, _STATE)
    try:
        return _read_state(value)
    except RingInvalid as broken:
        raise BadMessage(str(broken)) from None


def encode_direct(message: Direct, me: PeerName, wall: float) -> bytes:
    match message:
        case SpaceRequest(wanted):
            return bytes([_SPACE_REQUEST]) + encode_range(wanted)
        case RingUpdate(state):
            return bytes([_RING_UPDATE]) + encode_state(state, me, wall)
        case SpaceDenied(wanted):
            return bytes([_SPACE_DENIED]) + encode_range(wanted)
        case BlockRequest(wanted):
            return bytes([_BLOCK_REQUEST]) + encode_range(wanted)
        case PieceRequest(piece):
            return bytes([_PIECE_REQUEST]) + encode_range(piece)
        case PieceGrant(piece):
            return bytes([_PIECE_GRANT]) + encode_range(piece)
        case InUse(addresses):
            return struct.pack(f">B{len(addresses)}I", _IN_USE, *addresses)


def decode_direct(payload: bytes) -> Direct | UnknownKind:
    if not payload:
        raise BadMessage("empty message about address space")
    kind, body = payload[0], payload[1:]
    if kind in _WITH_RANGE:
        return _WITH_RANGE[kind](decode_range(body))
    if kind == _RING_UPDATE:
        return RingUpdate(decode_state(body))
    if kind == _IN_USE:
        return InUse(_read_addresses(body))
    return UnknownKind(kind)


def _read_addresses(body: bytes) -> tuple[int, ...]:
    if len(body) % 4 or len(body) > 4 * MAX_IN_USE:
        raise BadMessage("the addresses in use are cut short or too many")
    return struct.unpack(f">{len(body) // 4}I", body)


def encode_range(wanted: Range) -> bytes:
    return gob.encode((_RANGE, {"Start": wanted.start, "End": wanted.end}))


def decode_range(body: bytes) -> Range:
    (value,) = gob.decode(body, _RANGE)
    start, end = value["Start"], value["End"]
    if not start <= end <= _U32:
        raise BadMessage("address range ends before it starts")
    return Range(start, end)


def _state_value(state: State, me: PeerName, wall: float) -> dict[str, object]:
    value: dict[str, object] = {"Now": int(wall), "Nicknames": dict(state.nicknames)}
    if state.votes is not None:
        value["Paxos"] = {tuple(node): _vote_value(vote) for node, vote in state.votes.items()}
    if state.ring is not None:
        value["Ring"] = _ring_value(state.ring, me)
    return value


def _vote_value(vote: Vote) -> dict[str, object]:
    return {
        "Promise": _proposal_value(vote.promise),
        "Accepted": _proposal_value(vote.accepted),
        "AcceptedVal": {"Value": list(vote.value), "Origin": _proposal_value(vote.origin)},
    }


def _proposal_value(proposal: Proposal) -> dict[str, object]:
    proposer = proposal.proposer
    return {"Round": proposal.round, "Proposer": {"Name": proposer.name, "UID": proposer.uid}}


def _ring_value(ring: Ring, me: PeerName) -> dict[str, object]:
    entries = [
        {"Token": entry.token, "Peer": entry.peer, "Version": entry.version, "Free": entry.free}
        for entry in ring.entries
    ]
    return {"Start": ring.start, "End": ring.end, "Peer": me, "Entries": entries, "Seeds": list(ring.seeds)}


def _read_state(value: dict[str, Any]) -> State:
    votes, ring = value["Paxos"], value["Ring"]
    return State(
        nicknames=_read_nicknames(value["Nicknames"]),
        votes=None if votes is None else _read_votes(votes),
        ring=None if ring is None else _read_ring(ring),
    )


def _read_nicknames(value: Mapping[int, str]) -> dict[PeerName, str]:
    if len(value) > MAX_NICKNAMES:
        raise BadMessage(f"more than {MAX_NICKNAMES} nicknames")
    return {_peer(name): clean_nickname(text) for name, text in value.items()}


def clean_nickname(text: str) -> str:
    """A host name that is safe to print: without control characters, and of limited length."""
    short = text[:_NICKNAME_LENGTH]
    return short if short.isprintable() else "".join(filter(str.isprintable, short))


def _read_votes(value: Mapping[tuple[int, int], dict[str, Any]]) -> dict[NodeId, Vote]:
    if len(value) > MAX_ELECTORS:
        raise BadMessage(f"more than {MAX_ELECTORS} electors")
    return {NodeId(_peer(name), uid): _read_vote(vote) for (name, uid), vote in value.items()}


def _read_vote(value: dict[str, Any]) -> Vote:
    accepted = value["AcceptedVal"]
    vote = Vote(
        promise=_read_proposal(value["Promise"]),
        accepted=_read_proposal(value["Accepted"]),
        value=_peers(accepted["Value"], MAX_ELECTORS),
        origin=_read_proposal(accepted["Origin"]),
    )
    if vote.accepted.round and not vote.value:
        raise BadMessage("an elector accepted an empty list of peers")
    return vote


def _read_proposal(value: dict[str, Any]) -> Proposal:
    proposer = value["Proposer"]
    if value["Round"] > MAX_ROUND:
        raise BadMessage("election round is out of bounds")
    name = PeerName(proposer["Name"]) if proposer["Name"] == 0 else _peer(proposer["Name"])  # 0: none
    return Proposal(value["Round"], NodeId(name, proposer["UID"]))


def _read_ring(value: dict[str, Any]) -> Ring:
    if len(value["Entries"]) > MAX_ENTRIES:
        raise BadMessage(f"ring has more than {MAX_ENTRIES} entries")
    if not 0 <= value["Start"] < value["End"] <= _U32:
        raise BadMessage("ring has no address range")
    ring = Ring(
        start=value["Start"],
        end=value["End"],
        entries=tuple(_read_entry(entry) for entry in value["Entries"]),
        seeds=_peers(value["Seeds"], MAX_ENTRIES),
    )
    ring.check()
    return ring


def _read_entry(value: dict[str, Any]) -> Entry:
    if value["Version"] > MAX_VERSION or value["Free"] > _U32:
        raise BadMessage("ring entry is out of bounds")
    return Entry(value["Token"], _peer(value["Peer"]), value["Version"], value["Free"])


def _peers(names: Iterable[int], limit: int) -> tuple[PeerName, ...]:
    peers = tuple(_peer(name) for name in names)
    if len(peers) > limit:
        raise BadMessage(f"more than {limit} peers in a list")
    return peers


def _peer(name: int) -> PeerName:
    if not 0 < name < (1 << 48):  # a peer ID has the size of a MAC address
        raise BadMessage("peer name is out of bounds")
    return PeerName(name)
