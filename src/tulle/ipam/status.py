"""A snapshot of IPAM for ``tulle status`` and reports: the ring's entries, the bootstrap, and conflicts."""

from collections.abc import Iterator
from ipaddress import IPv4Address

import msgspec

from tulle.ipam.directory import Directory
from tulle.ipam.election import Election
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.pending_requests import PendingRequests
from tulle.ipam.reclaim import Reclaimer
from tulle.ipam.requests import AddressClaim, Allocate
from tulle.mesh.peername import UNKNOWN_PEER, PeerName


class EntryStatus(msgspec.Struct, frozen=True):
    """One entry of the ring: ``peer`` owns the ``size`` addresses from ``token`` on.

    ``free`` is exact for this host's entries. For other entries, it is what their owner last reported.
    """

    token: IPv4Address
    size: int
    peer: PeerName
    nickname: str
    known: bool
    """Whether the owner is this host or can be reached."""
    version: int
    free: int


class PaxosStatus(msgspec.Struct, frozen=True):
    """The election of the first ring, while there is none. ``elector``: whether this host votes. ``known``:
    how many voters take part so far, of the ``quorum`` that is needed.
    """

    elector: bool
    quorum: int
    known: int


class ConflictStatus(msgspec.Struct, frozen=True):
    """An address in use here whose range belongs to another peer.

    ``denied``: the owner was asked for it, and uses it itself.
    """

    address: IPv4Address
    ident: str
    owner: PeerName
    nickname: str
    denied: bool


class IpamStatus(msgspec.Struct, frozen=True):
    entries: tuple[EntryStatus, ...]
    paxos: PaxosStatus | None
    pending_allocates: tuple[Allocate, ...]
    pending_claims: tuple[AddressClaim, ...]
    conflicts: tuple[ConflictStatus, ...]
    leaving: bool
    """Whether this host hands over, or has handed over, its ranges; it allocates no addresses."""


def ipam_status(
    owned: OwnedRanges,
    peers: Directory,
    election: Election,
    pending: PendingRequests,
    reclaimer: Reclaimer,
    leaving: bool,
) -> IpamStatus:
    paxos, waiting = None, pending.waiting.values()
    if election.started and not owned.has_ring:
        paxos = PaxosStatus(election.can_vote, election.elector.quorum, election.elector.present)
    return IpamStatus(
        entries=tuple(entries(owned, peers)),
        paxos=paxos,
        pending_allocates=tuple(request for request in waiting if isinstance(request, Allocate)),
        pending_claims=tuple(request for request in waiting if isinstance(request, AddressClaim)),
        conflicts=tuple(conflicts(owned, peers, reclaimer)),
        leaving=leaving,
    )


def entries(owned: OwnedRanges, directory: Directory) -> Iterator[EntryStatus]:
    for entry, ranges in owned.ring.arcs():
        yield EntryStatus(
            token=IPv4Address(entry.token),
            size=sum(piece.size for piece in ranges),
            peer=entry.peer,
            nickname=directory.nickname(entry.peer),
            known=directory.known(entry.peer),
            version=entry.version,
            free=sum(map(owned.space.free_in, ranges)) if entry.peer == owned.me else entry.free,
        )


def conflicts(owned: OwnedRanges, directory: Directory, reclaimer: Reclaimer) -> Iterator[ConflictStatus]:
    """All addresses in use here that belong to other peers."""
    for address in sorted(owned.conflicts):
        owner, holder = owned.ring.owner(address) or UNKNOWN_PEER, owned.allocations.holder(address) or ""
        nickname, denied = directory.nickname(owner), reclaimer.is_denied(address)
        yield ConflictStatus(IPv4Address(address), holder, owner, nickname, denied)
