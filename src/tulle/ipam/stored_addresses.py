"""The stored records of address management.

    kind           key          value (JSON)
    ipam-held      an address   its holder and prefix length
    ipam-released  an address   its sequence number among the addresses that were released lately
    ipam-ring      "ring"       the ring, as last merged or changed
    ipam-vote      "vote"       what this host promised and accepted in the IPAM bootstrap
    ipam-names     "owners"     the host names of the ring's owners, which may be gone

The ring is one record, so that a crash can never leave half of one change on disk.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface

import msgspec

from tulle.ipam.allocations import Allocations
from tulle.ipam.paxos import NodeId, Proposal, Vote
from tulle.ipam.ring import Entry, Ring, RingInvalid
from tulle.mesh.peername import PeerName

HELD = "ipam-held"
RELEASED = "ipam-released"
RING = "ipam-ring"
VOTE = "ipam-vote"
NAMES = "ipam-names"
RING_KEY = "ring"
VOTE_KEY = "vote"
NAMES_KEY = "owners"

RecordTuple = tuple[str, str, bytes]  # kind, key, value
_Entry = tuple[int, int, int, int]  # a ring entry: first address (token), owner, version, free addresses
_Proposal = tuple[int, int, int]  # round, and the proposer's peer ID and UID


class _Held(msgspec.Struct, frozen=True):
    ident: str
    prefix: int


class _Ring(msgspec.Struct, frozen=True):
    peer: int  # this host's peer ID when it stored the ring
    start: int
    end: int  # exclusive
    seeds: list[int]  # the peers among which the IPAM bootstrap divided the range
    entries: list[_Entry]


class _StoredVote(msgspec.Struct, frozen=True):
    """This host's state as a Paxos acceptor."""

    uid: int  # with which this host has voted
    promise: _Proposal
    accepted: _Proposal
    value: list[int]  # the peer IDs in the accepted proposal
    origin: _Proposal  # the proposal that first had ``value``


@dataclass(slots=True)
class Restored:
    """The stored state. ``problems`` are for the log: records that could not be used."""

    allocations: Allocations = field(default_factory=Allocations)
    released: dict[int, int] = field(default_factory=dict)  # the sequence number by address
    ring: Ring | None = None
    ring_unreadable: bool = False  # a ring was stored, but its record is invalid
    peer: PeerName | None = None  # this host's peer ID when it stored the ring
    vote: tuple[NodeId, Vote] | None = None
    nicknames: dict[PeerName, str] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)


def held_record(ident: str, interface: IPv4Interface) -> bytes:
    return msgspec.json.encode(_Held(ident, interface.network.prefixlen))


def released_record(sequence: int) -> bytes:
    return msgspec.json.encode(sequence)


def ring_record(ring: Ring, me: PeerName) -> bytes:
    entries: list[_Entry] = [(entry.token, entry.peer, entry.version, entry.free) for entry in ring.entries]
    return msgspec.json.encode(_Ring(me, ring.start, ring.end, list(ring.seeds), entries))


def vote_record(node: NodeId, vote: Vote) -> bytes:
    promise, accepted, origin = map(_flat, (vote.promise, vote.accepted, vote.origin))
    return msgspec.json.encode(_StoredVote(node.uid, promise, accepted, list(vote.value), origin))


def nicknames_record(nicknames: Mapping[PeerName, str]) -> bytes:
    return msgspec.json.encode(dict(sorted(nicknames.items())))


def restore(records: Iterable[RecordTuple], me: PeerName) -> Restored:
    """Read the stored records. Invalid ones are skipped and reported."""
    restored = Restored()
    for kind, key, value in records:
        try:
            _restore_record(restored, kind, key, value, me)
        except (msgspec.DecodeError, ValueError, RingInvalid) as problem:
            restored.problems.append(f"stored record {kind} {key!r} cannot be used and is skipped: {problem}")
            restored.ring_unreadable |= kind == RING
    return restored


def _restore_record(restored: Restored, kind: str, key: str, value: bytes, me: PeerName) -> None:
    if kind == HELD:
        held = msgspec.json.decode(value, type=_Held)
        restored.allocations.add(held.ident, IPv4Interface((int(IPv4Address(key)), held.prefix)))
    elif kind == RELEASED:
        restored.released[int(IPv4Address(key))] = msgspec.json.decode(value, type=int)
    elif kind == RING:
        stored = msgspec.json.decode(value, type=_Ring)
        restored.ring, restored.peer = _ring(stored), PeerName(stored.peer)
    elif kind == VOTE:
        vote = msgspec.json.decode(value, type=_StoredVote)
        promise, accepted, origin = map(_proposal, (vote.promise, vote.accepted, vote.origin))
        peers = tuple(map(PeerName, vote.value))
        restored.vote = NodeId(me, vote.uid), Vote(promise, accepted, peers, origin)
    elif kind == NAMES:
        nicknames = msgspec.json.decode(value, type=dict[int, str])
        restored.nicknames = {PeerName(peer): text for peer, text in nicknames.items()}


def _ring(stored: _Ring) -> Ring:
    entries = (Entry(token, PeerName(peer), version, free) for token, peer, version, free in stored.entries)
    ring = Ring(stored.start, stored.end, tuple(entries), tuple(map(PeerName, stored.seeds)))
    ring.check()
    return ring


def _flat(proposal: Proposal) -> _Proposal:
    return (proposal.round, proposal.proposer.name, proposal.proposer.uid)


def _proposal(flat: _Proposal) -> Proposal:
    return Proposal(flat[0], NodeId(PeerName(flat[1]), flat[2]))
