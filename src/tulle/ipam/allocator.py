"""Allocates addresses on one peer, and gossips which peer owns which part of the range.

Inside ranges that this peer owns, allocating, claiming and releasing send no message. The other peers are
asked only when something is missing: the first ring, free space, or an address that another peer owns. Such
requests wait. They are retried whenever the ring changes, and periodically. ``pending_requests`` chooses
the address for each request: the lowest free address, and recently released addresses last.

An ephemeral host gets small *blocks* of addresses. The reserve is divided into equal *pieces*, each of which
stands for one address on every isolated network; an ephemeral host borrows these too (``lent_pieces``).

Call ``collect`` after every other call. It returns records, and responses that depend on them. When the
records are on disk, call ``written``, which puts the messages that depend on them into ``outbox``. So a crash
cannot undo what a peer was told.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from random import Random

from tulle.errors import UserError
from tulle.instant import Instant
from tulle.ipam import weave
from tulle.ipam.allocator_events import Event
from tulle.ipam.block_requests import BlockRequests
from tulle.ipam.config import IpamConfig, host_range, network_range
from tulle.ipam.directory import Directory
from tulle.ipam.election import Election
from tulle.ipam.ephemeral_blocks import EphemeralPeers
from tulle.ipam.free_counts import FreeCounts
from tulle.ipam.handover import Handover
from tulle.ipam.journal import Journal
from tulle.ipam.lent_pieces import LentPieces
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.pending_requests import PendingRequests, check_subnet
from tulle.ipam.prefetch import Prefetch
from tulle.ipam.rebalancer import Rebalancer
from tulle.ipam.reclaim import Reclaimer
from tulle.ipam.requests import Allocate, Claim, Prime, Request
from tulle.ipam.required_settings import required_settings
from tulle.ipam.resume import resume
from tulle.ipam.ring import Range, Ring
from tulle.ipam.ring_messages import STATE, MessageHandler
from tulle.ipam.space_requests import TULLE_TIMEOUT, SpaceRequests
from tulle.ipam.status import IpamStatus, PaxosStatus, conflicts, entries
from tulle.ipam.stored_addresses import NAMES, NAMES_KEY, RecordTuple, nicknames_record, restore
from tulle.ipam.takeover import Takeovers
from tulle.ipam.unused_ring import UnusedRing
from tulle.mesh.channel import NO_KEYS, Broadcast, Gossip, Keys, Merged
from tulle.mesh.links.required_settings import RequiredSetting
from tulle.mesh.peername import PeerName

TICK = 5.0
"""Seconds between retries of waiting requests, if no reachable peer runs tulle. Otherwise they are retried
as soon as a request to such a peer can time out (``TULLE_TIMEOUT``)."""


class Allocator:
    """The entry point of IPAM, and the gossip channel of the ring.

    A request that may wait has a ``ticket``, which identifies its ``Done`` or ``Failed`` event. ``restored``
    are the stored records, in any order.
    """

    name = "IPallocation"

    election = Election  # the simulator replaces it, to imitate Weave Net

    def __init__(self, config: IpamConfig, rng: Random, restored: Iterable[RecordTuple] = ()) -> None:
        self.config = config
        # The state that all parts share.
        self._journal = journal = Journal()  # holds messages back until their records are on disk
        self._directory = directory = Directory(config.peer)  # the other peers' host names and absences
        previous = restore(restored, config.peer)
        self._owned = owned = OwnedRanges(  # the ring, our ranges in it, and the allocated addresses
            config.peer,
            config.allocation_range,
            previous.allocations,
            journal,
            previous.released,
            config.is_ephemeral,
        )
        # The bootstrap, and the messages to and from other peers.
        election = self.election(config, rng, previous.vote, may_vote=not previous.ring_unreadable)
        self._election = election
        # With ``may_yield``, a ring without an address in use can be replaced by another group's ring.
        self._unused_ring = UnusedRing(owned)
        unused_ring = self._unused_ring if config.may_yield else None
        self._messages = messages = MessageHandler(owned, election, directory, journal, rng, unused_ring)
        self._space_requests = space_requests = messages.space_requests  # ours, for other peers' space
        self.outbox = journal.outbox
        self._pending = PendingRequests(owned, space_requests, journal, directory)  # local requests that wait
        self._reclaimer = Reclaimer(owned, space_requests, journal, directory)  # see ``reclaim``
        self.pieces = LentPieces(owned, messages, rng)  # lends and borrows pieces of the reserve
        self.blocks = BlockRequests(owned, space_requests, config.reserve, rng)
        self._prefetches = _prefetches(config, owned, space_requests, rng)  # obtain space in advance
        self._takeovers = Takeovers(  # takes over the ranges of peers that are gone
            owned, journal, messages.request_ring, self._ownership_changed, directory.label, self._in_use
        )
        # Gives our ranges away when this host leaves.
        self._handover = Handover(owned, directory, journal, messages.exchange_rings, self._ownership_changed)
        self._free_counts = FreeCounts(owned, journal)
        self._next_tick = 0.0  # the next retry of waiting requests; see ``TICK``
        self._gossip_deferred = False  # the mesh asked for our state while it was not on disk
        directory.restore(previous.nicknames)
        resume(previous, config, owned, journal)

    # -- requests of this host

    def allocate(self, ticket: int, ident: str, subnet: IPv4Network, now: Instant) -> None:
        """Allocate an address of the subnet, or return the ident's existing address. Done(IPv4Interface)."""
        try:
            check_subnet(subnet, self.config.allocation_range)
        except UserError as problem:
            self._journal.refuse(ticket, problem)
            return
        self._begin_request(ticket, Allocate(ident, subnet), now)

    def claim(
        self,
        ticket: int,
        ident: str,
        address: IPv4Address,
        prefixlen: int,
        now: Instant,
        in_use: bool = False,
        inherited: bool = False,
    ) -> None:
        """Claim this address. Outside the address range it is only recorded. Done(IPv4Interface).

        ``in_use``: the container has it already. A peer that takes over its range leaves the address to us.
        ``inherited``: another container here had it until now, so it is free even if its owner is away.
        """
        if not 0 <= prefixlen <= 32:
            problem = UserError(f"{address}/{prefixlen} is not an address; the prefix length is 0 to 32")
            self._journal.refuse(ticket, problem)
            return
        interface = IPv4Interface((int(address), prefixlen))
        self._begin_request(ticket, Claim(ident, interface, in_use, inherited), now)

    def prime(self, ticket: int, now: Instant) -> None:
        """Wait until there is a ring, and start the IPAM bootstrap if needed. Done(None)."""
        self._begin_request(ticket, Prime(), now)

    def adopt_ring(self, ring: Ring, now: Instant) -> None:
        """Take a first ring that was agreed elsewhere, unless there is one. It must have our range."""
        if not self._owned.has_ring:
            before = self._owned.ring
            self._owned.adopt(ring)
            self._journal.send(Broadcast(STATE))
            self._after_merge(before, now)

    def cancel(self, ticket: int) -> None:
        """Drop a request without a response."""
        self._pending.cancel(ticket)
        self._takeovers.cancel(ticket)

    def lookup(self, ident: str, subnet: IPv4Network | None = None) -> list[IPv4Interface]:
        """The addresses of a container, oldest first; limited to the subnet if one is given."""
        return self._owned.allocations.of(ident, subnet)

    def holder(self, address: IPv4Address) -> str | None:
        return self._owned.allocations.holder(int(address)) or self._pending.claimant(int(address))

    def set_isolated(self, subnets: Iterable[IPv4Network]) -> None:
        """Allocate addresses in these subnets only for requests that specify the subnet."""
        whole, subnets = self.config.allocation_range, list(subnets)
        self._unused_ring.has_isolated_networks = bool(subnets)
        # `in` is several times faster than `subnet_of`, and there may be thousands of subnets.
        inside = (subnet for subnet in subnets if subnet.network_address in whole and subnet.subnet_of(whole))
        self._owned.isolated = sorted(map(network_range, inside))

    def has_free(self, subnet: IPv4Network) -> bool:
        """Whether an address of the subnet can be allocated without another peer."""
        return self._owned.first_free(host_range(subnet)) is not None

    def is_out_of_reach(self, subnet: IPv4Network) -> bool:
        """Whether only unreachable peers can have free addresses in the subnet."""
        return self._space_requests.is_out_of_reach(host_range(subnet), self._owned.ring)

    def released_last(self, candidates: Iterable[IPv4Address]) -> Iterator[IPv4Address]:
        """These addresses in the order in which they should be allocated."""
        return self._owned.released.last(candidates)

    def first_free(self, within: Range) -> int | None:
        """The address that ``allocate`` would choose in a range, for a caller that then claims it."""
        return self._owned.first_free(within)

    def release(self, ident: str, address: IPv4Address | None, now: Instant) -> list[IPv4Interface]:
        """Release one address, or all of a container. Returns the released addresses."""
        released = self._owned.release(ident, address)
        if released:
            self._pending.retry(now)
        return released

    def held(self) -> Mapping[str, list[IPv4Interface]]:
        """All addresses in use here, by container."""
        allocations = self._owned.allocations
        return {ident: allocations.of(ident) for ident in allocations.idents()}

    def reclaim(self, now: Instant) -> None:
        """Ask now for addresses that are in use here and belong to other peers; ``tick`` does it later."""
        self._reclaimer.tick(now)

    def takeover_risks(self, peer: PeerName) -> str:
        """The risks of taking over this peer's ranges, as text for the user; see ``Takeovers.risks``."""
        return self._takeovers.risks(peer)

    def takeover(self, ticket: int, peer: PeerName, now: Instant, force: bool = False) -> None:
        """Take over the ranges of a peer that is gone, after asking the others. Done(TakenOver).

        ``force`` is required if the peer owns anything: the operator confirms that it is gone for good.
        """
        self._takeovers.start(ticket, peer, force, now)

    def leave(self, ticket: int, now: Instant) -> None:
        """Hand all our ranges to another peer and allocate nothing more. Done(HandoverResult)."""
        for part in (self._pending, self._takeovers):
            part.close(_has_left_error())
        self._handover.start(ticket, now)

    @property
    def leaving(self) -> bool:
        """Whether this host is handing over its ranges, or has done so."""
        return self._handover.started

    def required_settings(self) -> tuple[RequiredSetting, ...]:
        """The settings that other peers must share, as of now."""
        if self.config.may_yield:
            return self._unused_ring.required_settings()
        return required_settings(self._owned.ring)

    @property
    def ring(self) -> Ring:
        """Which peer owns which range, as far as this peer knows."""
        return self._owned.ring

    def unreachable_owners(self) -> Mapping[PeerName, float]:
        """The unreachable owners of ranges, each with the monotonic time when this daemon noticed."""
        return self._directory.absences.unreachable_owners

    def nickname(self, peer: PeerName) -> str:
        """The host name of a peer, even of an owner that is long gone; "" if unknown."""
        return self._directory.nickname(peer)

    # -- ephemeral hosts

    def set_ephemeral_peers(self, peers: EphemeralPeers) -> None:
        self._owned.ephemeral_peers, self._space_requests.ephemeral = peers, peers.known
        if self.config.is_ephemeral:
            self._space_requests.first_choice = peers.coordinator

    def set_lease(self, until: float, now: Instant) -> None:
        """This ephemeral host may allocate addresses until this time of the monotonic clock."""
        if until != self._owned.valid_until:
            self._owned.valid_until = until
            self._pending.retry(now)

    @property
    def borrowed_pieces(self) -> Set[Range]:
        """The pieces of the reserve lent to this ephemeral host; each gives it one address per network."""
        return self._owned.borrowed_pieces

    def reclaim_blocks(self, peers: Iterable[PeerName], now: Instant) -> None:
        """Take the blocks of ephemeral hosts that are fenced: their kernels pass no container traffic."""
        owners = sorted(self._owned.ring.owners.intersection(peers))
        if owners and not self.leaving:
            for peer in owners:
                self._owned.transfer(peer, self.config.peer, {})
            self._ownership_changed(now)

    @property
    def uses_foreign_addresses(self) -> bool:
        """Whether a container here has an address that another peer owns."""
        return bool(self._in_use())

    @property
    def is_saved(self) -> bool:
        return not self._journal.dirty

    # -- what the node knows

    def set_host_probe(self, host_responds: Callable[[PeerName], bool]) -> None:
        """Set the function that tells whether the host of an unreachable peer still responds."""
        self._directory.absences.host_responds = host_responds

    def set_feature_lookup(self, neighbours_with: Callable[[str], Set[PeerName]]) -> None:
        """Set the function that lists the neighbours with a handshake feature."""
        self._unused_ring.neighbours_with = neighbours_with

    def expect_voters(self, named: int, own: int, found: frozenset[PeerName], missing: int = 0) -> None:
        """Set which peers must take part in the IPAM bootstrap; see ``Election.expect_voters``."""
        if self._election.expect_voters(named, own, found, missing):
            self._next_tick = 0.0

    def peers_changed(
        self,
        reachable: frozenset[PeerName],
        nicknames: Mapping[PeerName, str],
        now: Instant,
        natives: frozenset[PeerName] = frozenset(),
    ) -> None:
        """Set the peers reachable over any number of hops, host names, and the peers that run tulle."""
        reachable -= {self.config.peer}
        self._directory.update(reachable, nicknames, now.mono)
        self._directory.track_owners(self._owned.ring.owners, now.mono)
        newly_reachable = reachable - self._space_requests.reachable
        self._space_requests.reachable, self._space_requests.natives = reachable, natives
        self._takeovers.reachable_changed(reachable, now)
        if newly_reachable:
            self._pending.retry(now)
            self._update_prefetches(now)

    # -- the channel

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        """Our state; empty while a part of it is not on disk."""
        return [] if self._defer_unsaved() else [self._messages.encode_all(now)]

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        """The state behind these keys; empty while a part of it is not on disk."""
        return [] if self._defer_unsaved() or not keys else [self._messages.encode(keys, now)]

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Merge a peer's state. Our merged state is passed on: for a broadcast always, for gossip if new."""
        before = self._owned.ring
        self._messages.merge_state(weave.decode_state(payload), sender, broadcast, now)
        self._after_merge(before, now)
        return Merged(STATE, STATE if self._owned.ring is not before else NO_KEYS)

    def digest(self, fine: bool, now: Instant) -> bytes:
        """The ring's digest, which peers compare instead of whole rings (``mesh.channel.Comparable``). Empty
        while the state is not on disk; and without a ring, unless a peer asks for detail (``fine``)."""
        if self._journal.dirty or not (fine or self._owned.has_ring):
            return b""
        return self._owned.ring.digest

    def compare(self, theirs: bytes, fine: bool, sender: PeerName, now: Instant) -> Keys | None:
        """The keys to send to a peer with this digest; None if only a ``fine`` digest can tell."""
        if theirs == self._owned.ring.digest:
            return NO_KEYS
        if self._owned.has_ring:
            return STATE
        return NO_KEYS if fine else None

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        before = self._owned.ring
        match weave.decode_direct(payload):
            case weave.SpaceRequest(wanted):
                # A request outside the range only asks for our ring, as a peer does before a takeover.
                if self._messages.is_about_ring(wanted):
                    self._messages.send_in_use(src, self._in_use(), now)
                self._messages.handle_space_request(wanted, src, now)
            case weave.BlockRequest(wanted):
                self._messages.handle_block_request(wanted, self.blocks.lendable(wanted), src, now)
            case weave.PieceRequest(piece):
                self.pieces.lend(piece, src, now)
            case weave.PieceGrant(piece):
                self.pieces.granted(piece)
            case weave.SpaceDenied(wanted):
                self.pieces.denied(wanted, now)
                self._space_requests.denial_received(src, wanted)
            case weave.RingUpdate(state):
                self._messages.merge_state(state, src, True, now)
                if state.ring is not None:
                    self._space_requests.ring_received(src, state.ring, self._owned.ring)
                self._takeovers.ring_received(src, now)
                self._handover.ring_received(src, state.ring)
                self._after_merge(before, now)
            case weave.InUse(addresses):
                self._takeovers.in_use_received(src, addresses)
            case weave.UnknownKind(kind):
                sender = self._directory.label(src)
                self._journal.log("debug", f"{sender} sent a message of unknown kind {kind}; ignored")

    # -- time and events

    def tick(self, now: Instant) -> None:
        """Retry waiting requests, and update free counts."""
        self._takeovers.tick(now)
        self._handover.tick(now)
        if not self.leaving:
            for prefetch in self._prefetches:
                prefetch.tick(now)
        grace = self._owned.startup_grace  # after a restart, requests wait briefly for a peer's ring
        if now.mono >= grace.deadline and grace.is_over(now):
            self._pending.retry(now)
        if now.mono < self._next_tick:
            return
        self._next_tick = now.mono + (TULLE_TIMEOUT if self._space_requests.natives else TICK)
        self._space_requests.forget_denials(now)
        if self._space_requests.reachable:
            self._free_counts.correct_if_due(now.mono)
        if self._election.started:
            self._messages.request_bootstrap(now)
        if not self.leaving:
            self._reclaimer.tick(now)
        self._pending.retry(now)

    def next_deadline(self) -> float:
        """When ``tick`` has something to do; infinite if nothing waits."""
        busy = (
            self._pending.waiting
            or (self._owned.conflicts and not self.leaving)
            or (self._election.started and not self._owned.has_ring)
        )
        due = self._next_tick if busy else math.inf
        if self._space_requests.reachable and self._owned.free_counts_changed:
            due = min(due, max(self._next_tick, self._free_counts.next_correction))
        if not self.leaving:
            due = min([due, *(prefetch.due for prefetch in self._prefetches)])
        due = min(due, self._takeovers.next_deadline(), self._handover.next_deadline())
        return min(due, self._owned.startup_grace.deadline)

    def collect(self) -> list[Event]:
        """Records to save, then log lines and responses."""
        if self.config.may_yield and self._unused_ring.publish_first_use():
            self._journal.send(Broadcast(STATE))
        nicknames = self._directory.names_to_store(self._owned.ring.owners)
        if nicknames is not None:
            self._journal.save(NAMES, NAMES_KEY, nicknames_record(nicknames))
        return self._journal.collect()

    def written(self) -> None:
        """All records that were collected are on disk."""
        self._journal.written()
        if self._gossip_deferred and not self._journal.dirty:
            self._gossip_deferred = False
            self.outbox.append(Gossip(STATE))

    def status(self) -> IpamStatus:
        elector, paxos = self._election.elector, None
        if self._election.started and not self._owned.has_ring:
            paxos = PaxosStatus(self._election.can_vote, elector.quorum, elector.present)
        waiting = self._pending.waiting.values()
        return IpamStatus(
            entries=tuple(entries(self._owned, self._directory)),
            paxos=paxos,
            pending_allocates=tuple(request for request in waiting if isinstance(request, Allocate)),
            pending_claims=tuple(request for request in waiting if isinstance(request, Claim)),
            conflicts=tuple(conflicts(self._owned, self._directory, self._reclaimer)),
            leaving=self.leaving,
        )

    # -- inside

    def _begin_request(self, ticket: int, request: Request, now: Instant) -> None:
        self._pending.add(ticket, request, now)
        self._update_prefetches(now)
        if self._pending.waiting and not self._owned.has_ring:
            self._messages.request_bootstrap(now)
            self._pending.retry(now)

    def _defer_unsaved(self) -> bool:
        """Whether a part of our state is not on disk. If so, the state is sent later."""
        self._gossip_deferred |= self._journal.dirty
        return self._journal.dirty

    def _after_merge(self, before: Ring, now: Instant) -> None:
        """Continue after a merge; the ring was ``before`` until then."""
        if self._owned.ring is not before:
            self._handover.merged(before, now)
            self._directory.track_owners(self._owned.ring.owners, now.mono)
        self._pending.retry(now)
        self._update_prefetches(now)

    def _update_prefetches(self, now: Instant) -> None:
        for prefetch in self._prefetches:
            prefetch.update(now)

    def _in_use(self) -> frozenset[int]:
        """Addresses that containers here have although another peer owns them."""
        return self._pending.in_use.union(self._owned.conflicts)

    def _ownership_changed(self, now: Instant) -> None:
        self._journal.send(Broadcast(STATE))
        self._directory.track_owners(self._owned.ring.owners, now.mono)
        self._pending.retry(now)


def _prefetches(
    config: IpamConfig, owned: OwnedRanges, space_requests: SpaceRequests, rng: Random
) -> list[Prefetch | Rebalancer]:
    """For the default subnet, and for the reserve if there is one."""
    if config.is_ephemeral:
        return []
    subnet, reserve = config.default_subnet, config.reserve
    if reserve is None or reserve == subnet:
        return [Prefetch(owned, space_requests, host_range(subnet), rng)]
    avoided = network_range(reserve) if reserve.subnet_of(subnet) else None
    for_reserve = Prefetch(owned, space_requests, host_range(reserve), rng, is_reserve=True)
    return [
        Prefetch(owned, space_requests, host_range(subnet), rng, avoided=avoided),
        for_reserve,
        Rebalancer(owned, space_requests, for_reserve, rng),
    ]


def _has_left_error() -> UserError:
    return UserError("this host has left the cluster and allocates no addresses; run `tulle join` first", 503)
