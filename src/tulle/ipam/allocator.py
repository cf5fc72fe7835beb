"""Allocates addresses on one peer, and gossips which peer owns which part of the range.

Inside ranges that this peer owns, allocating, claiming and releasing send no message. The other peers are
asked only when something is missing: the first ring, free space, or an address that another peer owns. Such
requests wait. They are retried whenever the ring changes, and periodically (``pending_requests``).

An ephemeral host only borrows addresses. It borrows small *blocks* (``ephemeral_blocks``), and *pieces* of
the reserve, each of which gives it one address on every isolated network (``lent_pieces``).

After calling any other method, call ``collect``. It returns the records to save, and the responses that
depend on those records. When the records are on disk, call ``written``. Only then do the messages to peers
appear in ``outbox``. So a crash cannot undo what a peer was told.
"""

import math
from collections.abc import Iterable, Mapping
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
from tulle.ipam.free_counts import FreeCounts
from tulle.ipam.handover import Handover
from tulle.ipam.journal import Journal
from tulle.ipam.lent_pieces import LentPieces
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.pending_requests import PendingRequests, check_subnet
from tulle.ipam.prefetch import Prefetch
from tulle.ipam.rebalancer import Rebalancer
from tulle.ipam.reclaim import Reclaimer
from tulle.ipam.requests import AddressClaim, Allocate, Prime, Request
from tulle.ipam.required_settings import required_settings
from tulle.ipam.resume import resume
from tulle.ipam.ring import Ring
from tulle.ipam.ring_messages import STATE, MessageHandler
from tulle.ipam.space_requests import TULLE_TIMEOUT, SpaceRequests
from tulle.ipam.status import IpamStatus, ipam_status
from tulle.ipam.stored_addresses import NAMES, NAMES_KEY, RecordTuple, nicknames_record, restore
from tulle.ipam.takeover import Takeovers
from tulle.ipam.unused_ring import UnusedRing
from tulle.mesh.channel import NO_KEYS, Broadcast, Gossip, Keys, Merged
from tulle.mesh.links.required_settings import RequiredSetting
from tulle.mesh.peername import PeerName

TICK = 5.0
"""Seconds between retries of waiting requests, if all reachable peers run Weave Net. If one of them runs
tulle, the interval is the shorter ``TULLE_TIMEOUT``.
"""
_GOSSIP = Gossip(STATE)
_HAS_LEFT = "this host has left the cluster and allocates no addresses; run `tulle join` first"


class Allocator:
    """The entry point of IPAM, and the gossip channel of the ring.

    Its methods are the operations that involve several parts of IPAM. For other operations, callers use a
    part directly, such as ``takeovers`` or ``owned``.

    A request may have to wait, so it returns nothing. The caller passes a number, the ``ticket``, and later
    gets a ``Done`` or ``Failed`` event with that ticket from ``collect``. In the docstrings, "Done(T)" gives
    the type of the result. ``restored`` are the stored records, in any order.
    """

    name = "IPallocation"

    election = Election  # the simulator replaces it, to imitate Weave Net

    def __init__(self, config: IpamConfig, rng: Random, restored: Iterable[RecordTuple] = ()) -> None:
        self.config = config
        previous = restore(restored, config.peer)
        self._journal = journal = Journal()  # holds messages back until their records are on disk
        self.outbox = journal.outbox
        self.peers = peers = Directory(config.peer)
        self.owned = owned = OwnedRanges(  # the ring, our ranges in it, and the allocated addresses
            config.peer,
            config.allocation_range,
            previous.allocations,
            journal,
            previous.released,
            config.is_ephemeral,
        )
        # The IPAM bootstrap. Until an address is allocated, another group's ring may replace its result.
        self._election = self.election(config, rng, previous.vote, may_vote=not previous.ring_unreadable)
        self._unused_ring = UnusedRing(owned, peers) if config.may_yield else None
        self._messages = messages = MessageHandler(
            owned, self._election, peers, journal, rng, self._unused_ring
        )
        self._free_counts = FreeCounts(owned, journal)  # tells other peers how much space is free here
        # The parts that ask other peers for space.
        self._space_requests = space_requests = messages.space_requests
        self.pending = PendingRequests(owned, space_requests, journal, peers)
        # Asks for the ``owned.conflicts``: addresses in use here that another peer owns.
        self.reclaimer = Reclaimer(owned, space_requests, journal, peers)
        self.pieces = LentPieces(owned, messages, rng)
        self.blocks = BlockRequests(owned, space_requests, config.reserve, rng)
        self._prefetches = _prefetches(config, owned, space_requests, rng)  # ask before space is needed
        # The parts that move all ranges of a host: of a peer that is gone, and ours when we leave.
        self.takeovers = Takeovers(
            owned, peers, journal, messages.request_ring, self._ownership_changed, self._in_use
        )
        self._handover = Handover(owned, peers, journal, messages.exchange_rings, self._ownership_changed)
        self._next_tick = 0.0  # the next retry of waiting requests; see ``TICK``
        peers.restore(previous.nicknames)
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

        ``in_use``: the container has the address already. If a peer then takes over the range around it, that
        peer gives the address to us. ``inherited``: another container here had the address until now, so it
        is known to be free even if the peer that owns it is unreachable.
        """
        if not 0 <= prefixlen <= 32:
            problem = UserError(f"{address}/{prefixlen} is not an address; the prefix length is 0 to 32")
            self._journal.refuse(ticket, problem)
            return
        interface = IPv4Interface((int(address), prefixlen))
        self._begin_request(ticket, AddressClaim(ident, interface, in_use, inherited), now)

    def prime(self, ticket: int, now: Instant) -> None:
        """Wait until there is a ring, and start the IPAM bootstrap if needed. Done(None)."""
        self._begin_request(ticket, Prime(), now)

    def adopt_ring(self, ring: Ring, now: Instant) -> None:
        """Adopt a first ring that was agreed outside of IPAM, as in a Kubernetes ConfigMap.

        Does nothing if this peer has a ring already. The ring must cover our address range.
        """
        if not self.owned.has_ring:
            before = self.owned.ring
            self.owned.adopt(ring)
            self._journal.send(Broadcast(STATE))
            self._after_merge(before, now)

    def cancel(self, ticket: int) -> None:
        """Drop a request without a response."""
        self.pending.cancel(ticket)
        self.takeovers.cancel(ticket)

    def lookup(self, ident: str, subnet: IPv4Network | None = None) -> list[IPv4Interface]:
        """The addresses of a container, oldest first; limited to the subnet if one is given."""
        return self.owned.allocations.of(ident, subnet)

    def holder(self, address: IPv4Address) -> str | None:
        """The container on this host that has the address, even if its claim is still waiting."""
        return self.owned.allocations.holder(int(address)) or self.pending.claimant(int(address))

    def is_out_of_reach(self, subnet: IPv4Network) -> bool:
        """Whether only unreachable peers can have free addresses in the subnet."""
        return self._space_requests.is_out_of_reach(host_range(subnet), self.owned.ring)

    def release(self, ident: str, address: IPv4Address | None, now: Instant) -> list[IPv4Interface]:
        """Release one address, or all of a container. Returns the released addresses."""
        released = self.owned.release(ident, address)
        if released:
            self.pending.retry(now)
        return released

    def held(self) -> Mapping[str, list[IPv4Interface]]:
        """All addresses in use here, by container."""
        allocations = self.owned.allocations
        return {ident: allocations.of(ident) for ident in allocations.idents()}

    def leave(self, ticket: int, now: Instant) -> None:
        """Hand all our ranges to another peer and allocate nothing more. Done(HandoverResult)."""
        for part in (self.pending, self.takeovers):
            part.close(UserError(_HAS_LEFT, 503))
        self._handover.start(ticket, now)

    @property
    def leaving(self) -> bool:
        """Whether this host is handing over its ranges, or has done so."""
        return self._handover.started

    def required_settings(self) -> tuple[RequiredSetting, ...]:
        """The settings that other peers must share, as of now."""
        if self._unused_ring is not None:
            return self._unused_ring.required_settings()
        return required_settings(self.owned.ring)

    @property
    def ring(self) -> Ring:
        """Which peer owns which range, as far as this peer knows."""
        return self.owned.ring

    def reclaim_blocks(self, peers: Iterable[PeerName], now: Instant) -> None:
        """Take the blocks of ephemeral hosts that are fenced: their kernels pass no container traffic."""
        owners = sorted(self.owned.ring.owners.intersection(peers))
        if owners and not self.leaving:
            for peer in owners:
                self.owned.transfer(peer, to=self.config.peer, users={})
            self._ownership_changed(now)

    @property
    def uses_foreign_addresses(self) -> bool:
        """Whether a container here has an address that another peer owns."""
        return bool(self._in_use())

    @property
    def is_saved(self) -> bool:
        """Whether the state that is gossiped is on disk; see ``Journal.dirty``."""
        return not self._journal.dirty

    # -- what the node knows

    def expect_voters(self, named: int, own: int, found: frozenset[PeerName], missing: int = 0) -> None:
        """Set which peers must take part in the IPAM bootstrap; see ``Election.expect_voters``."""
        should_propose_now = self._election.expect_voters(named, own, found, missing)
        if should_propose_now:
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
        newly_reachable = reachable - self.peers.reachable
        self.peers.update(reachable, nicknames, now.mono, natives)
        self.peers.track_owners(self.owned.ring.owners, now.mono)
        self.takeovers.reachable_changed(now)
        if newly_reachable:
            self.pending.retry(now)
            self._update_prefetches(now)

    # -- the channel (``mesh.channel``). The ring is always sent whole, so the gossip key ``STATE`` covers it.

    def encode_all(self, dialect: str, now: Instant) -> list[bytes]:
        """Our state; empty while a part of it is not on disk."""
        is_deferred = self._journal.defer(_GOSSIP)  # the journal then gossips the state once it is on disk
        return [] if is_deferred else [self._messages.encode_all(now)]

    def encode_some(self, dialect: str, keys: Keys, now: Instant) -> list[bytes]:
        """Encode our state, or a request for a ring (``RING_QUERY``). Empty until the state is on disk."""
        is_deferred = self._journal.defer(_GOSSIP)
        return [] if is_deferred or not keys else [self._messages.encode(keys, now)]

    def merge(self, dialect: str, payload: bytes, sender: PeerName, broadcast: bool, now: Instant) -> Merged:
        """Merge a peer's state. The mesh forwards our merged state: always after a broadcast, and after other
        gossip only if our ring has changed.
        """
        before = self.owned.ring
        self._messages.merge_state(weave.decode_state(payload), sender, may_reply=broadcast, now=now)
        self._after_merge(before, now)
        return Merged(received=STATE, fresh=STATE if self.owned.ring is not before else NO_KEYS)

    def digest(self, fine: bool, now: Instant) -> bytes:
        """The ring's digest, which peers compare instead of whole rings (``mesh.channel.Comparable``).

        An empty digest makes the mesh send the complete state. It is empty while the state is not on disk. It
        is also empty while there is no ring, unless a peer asks for the ``fine`` digest, which the mesh does
        when that peer's ``compare`` has returned None.
        """
        if self._journal.dirty or not (fine or self.owned.has_ring):
            return b""
        return self.owned.ring.digest

    def compare(self, theirs: bytes, fine: bool, sender: PeerName, now: Instant) -> Keys | None:
        """The keys to send to a peer with this digest; None if only a ``fine`` digest can tell."""
        if theirs == self.owned.ring.digest:
            return NO_KEYS
        if self.owned.has_ring:
            return STATE
        return NO_KEYS if fine else None

    def receive(self, dialect: str, payload: bytes, src: PeerName, now: Instant) -> None:
        """Handle a message that ``src`` has sent only to this peer."""
        before = self.owned.ring
        match weave.decode_direct(payload):
            case weave.SpaceRequest(wanted):
                # A request outside the range only asks for our ring, as a peer does before a takeover.
                # So report the foreign addresses in use here: the peer then gives them to us.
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
                self._messages.merge_state(state, src, may_reply=True, now=now)
                if state.ring is not None:
                    self._space_requests.ring_received(src, state.ring, self.owned.ring)
                self.takeovers.ring_received(src, now)
                self._handover.ring_received(src, state.ring)
                self._after_merge(before, now)
            case weave.InUse(addresses):
                self.takeovers.in_use_received(src, addresses)
            case weave.UnknownKind(kind):
                sender = self.peers.label(src)
                self._journal.log("debug", f"{sender} sent a message of unknown kind {kind}; ignored")

    # -- time and events

    def tick(self, now: Instant) -> None:
        """Run the timers that are due. ``next_deadline`` must take each of them into account."""
        self.takeovers.tick(now)
        self._handover.tick(now)
        if not self.leaving:
            for prefetch in self._prefetches:
                prefetch.tick(now)
        grace = self.owned.startup_grace  # after a restart, requests wait briefly for a peer's ring
        if now.mono >= grace.deadline and grace.is_over(now):
            self.pending.retry(now)
        if now.mono < self._next_tick:
            return
        reaches_tulle_peer = bool(self.peers.natives)
        self._next_tick = now.mono + (TULLE_TIMEOUT if reaches_tulle_peer else TICK)
        self._space_requests.forget_denials(now)
        if self.peers.reachable:
            self._free_counts.correct_if_due(now.mono)
        if self._election.started:
            self._messages.request_bootstrap(now)
        if not self.leaving:
            self.reclaimer.tick(now)
        self.pending.retry(now)

    def next_deadline(self) -> float:
        """When ``tick`` has something to do; infinite if nothing waits."""
        needs_retries = (
            self.pending.waiting
            or (self.owned.conflicts and not self.leaving)
            or (self._election.started and not self.owned.has_ring)
        )
        due = self._next_tick if needs_retries else math.inf
        if self.peers.reachable and self.owned.free_counts_changed:
            due = min(due, max(self._next_tick, self._free_counts.next_correction))
        if not self.leaving:
            due = min([due, *(prefetch.due for prefetch in self._prefetches)])
        due = min(due, self.takeovers.next_deadline(), self._handover.next_deadline())
        return min(due, self.owned.startup_grace.deadline)

    def collect(self) -> list[Event]:
        """Records to save, then log lines and responses."""
        if self._unused_ring is not None and self._unused_ring.publish_first_use():
            self._journal.send(Broadcast(STATE))
        nicknames = self.peers.names_to_store(self.owned.ring.owners)
        if nicknames is not None:
            self._journal.save(NAMES, NAMES_KEY, nicknames_record(nicknames))
        return self._journal.collect()

    def written(self) -> None:
        """All records that were collected are on disk."""
        self._journal.written()

    def status(self) -> IpamStatus:
        return ipam_status(self.owned, self.peers, self._election, self.pending, self.reclaimer, self.leaving)

    # -- inside

    def _begin_request(self, ticket: int, request: Request, now: Instant) -> None:
        self.pending.add(ticket, request, now)
        self._update_prefetches(now)
        if self.pending.waiting and not self.owned.has_ring:
            self._messages.request_bootstrap(now)
            self.pending.retry(now)

    def _after_merge(self, before: Ring, now: Instant) -> None:
        """Retry the work that a merged ring may allow. ``before`` is our ring before the merge."""
        if self.owned.ring is not before:
            self._handover.merged(before, now)
            self.peers.track_owners(self.owned.ring.owners, now.mono)
        self.pending.retry(now)
        self._update_prefetches(now)

    def _update_prefetches(self, now: Instant) -> None:
        for prefetch in self._prefetches:
            prefetch.update(now)

    def _in_use(self) -> frozenset[int]:
        """Addresses that containers here have although another peer owns them."""
        return self.pending.in_use.union(self.owned.conflicts)

    def _ownership_changed(self, now: Instant) -> None:
        self._journal.send(Broadcast(STATE))
        self.peers.track_owners(self.owned.ring.owners, now.mono)
        self.pending.retry(now)


def _prefetches(
    config: IpamConfig, owned: OwnedRanges, space_requests: SpaceRequests, rng: Random
) -> list[Prefetch | Rebalancer]:
    """Create the parts that ask for space in advance: in the default subnet, and in the reserve if any."""
    if config.is_ephemeral:
        return []
    subnet, reserve = config.default_subnet, config.reserve
    if reserve is None or reserve == subnet:
        return [Prefetch(owned, space_requests, host_range(subnet), rng)]
    # If the reserve is a part of the default subnet, that subnet's requests use it only as a last resort.
    avoided = network_range(reserve) if reserve.subnet_of(subnet) else None
    for_reserve = Prefetch(owned, space_requests, host_range(reserve), rng, is_reserve=True)
    return [
        Prefetch(owned, space_requests, host_range(subnet), rng, avoided=avoided),
        for_reserve,
        Rebalancer(owned, space_requests, for_reserve, rng),
    ]
