"""Builds and handles IPAM's messages: gossip, and transfers of space between peers.

Peers gossip the ring. Until there is one, they gossip the Paxos votes of the ``election``. A peer that needs
space sends a request to an owner. The owner changes the ring or sends a denial, and then sends its ring.

Rings that were bootstrapped separately have different seeds, and cannot be merged. But a ring without
addresses in use can *yield*: the other ring replaces it (``unused_ring``).

After a restart, the stored ring may be outdated, because other peers may have taken over our ranges. So no
space is given away until the ``startup_grace`` is over: a peer has sent its ring, or none has come in time.
"""

from collections.abc import Iterable, Mapping, Set
from random import Random

from tulle.errors import Incompatible
from tulle.instant import Instant
from tulle.ipam import weave
from tulle.ipam.directory import Directory
from tulle.ipam.election import Election, Step
from tulle.ipam.journal import Journal
from tulle.ipam.merge import RingMismatch
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.reclaim import lost_range
from tulle.ipam.required_settings import written
from tulle.ipam.ring import Range, Ring
from tulle.ipam.space_requests import SpaceRequests
from tulle.ipam.stored_addresses import VOTE, VOTE_KEY, vote_record
from tulle.ipam.unused_ring import UnusedRing
from tulle.mesh.channel import Broadcast, Keys, Unicast
from tulle.mesh.peername import PeerName

STATE: Keys = frozenset({"state"})
"""The gossip key for our state. The ring is always sent whole, so one key is enough."""

RING_QUERY: Keys = frozenset({"question"})
"""The gossip key for a state without ring and votes, which asks other peers to propose the first ring."""


class MessageHandler:
    """Applies received messages to the ring and the election, and sends messages through ``journal``."""

    def __init__(
        self,
        owned: OwnedRanges,
        election: Election,
        directory: Directory,
        journal: Journal,
        rng: Random,
        unused_ring: UnusedRing | None,
    ) -> None:
        """``directory`` knows the other peers. ``unused_ring`` is None if yielding is turned off."""
        self._owned, self._election, self._unused_ring = owned, election, unused_ring
        self._directory, self._journal = directory, journal
        self._encoded = b""  # the last result of ``encode``
        self._encoded_for: tuple[int, weave.State] | None = None  # its time in seconds, and its state
        self.space_requests = SpaceRequests(directory, rng, self.request_space, owned.is_ephemeral)

    def encode_all(self, now: Instant) -> bytes:
        """Our state, with the host names of all owners."""
        return weave.encode_state(self._state(self._nicknames()), self._owned.me, now.wall)

    def encode(self, keys: Keys, now: Instant) -> bytes:
        """Our state, or the query for a ring while there is none.

        The same bytes go to one neighbour after the other, so the last encoding is kept.
        """
        # The mesh distributes the host names of reachable owners anyway.
        nicknames = self._directory.nicknames_of_absent(self._owned.ring.owners)
        if not self._owned.has_ring:
            state = weave.State(nicknames) if keys == RING_QUERY else self._state(nicknames)
            return weave.encode_state(state, self._owned.me, now.wall)
        state = self._state(nicknames)
        if self._encoded_for != (int(now.wall), state):
            self._encoded = weave.encode_state(state, self._owned.me, now.wall)
            self._encoded_for = (int(now.wall), state)
        return self._encoded

    def request_bootstrap(self, now: Instant) -> None:
        """Start or repeat the IPAM bootstrap if there is no ring."""
        if not self._owned.has_ring:
            self._carry_out_step(self._election.start(now, self._electorate))

    def merge_state(self, state: weave.State, sender: PeerName, may_reply: bool, now: Instant) -> None:
        """Merge a peer's state. ``may_reply`` is False for gossip to many peers. Raises BadMessage."""
        self._directory.learn(state.nicknames)
        if state.ring is not None:
            self._merge(state.ring, sender, now)
            return
        if self._owned.has_ring:
            if may_reply:
                self.send_ring(sender, now)
            return
        self._election.heard(sender, state.votes)
        if state.votes is not None:
            self._carry_out_step(self._election.merge(state.votes, now, self._electorate))
        elif may_reply and self._election.can_vote:  # no ring and no votes: it is a ``RING_QUERY``
            self._carry_out_step(self._election.asked(now, self._electorate - {sender}))

    def handle_space_request(self, wanted: Range, to: PeerName, now: Instant) -> None:
        """Respond to a request for space: give some or deny it, and send our ring in any case.

        While our own ring may be outdated we do not respond; the peer asks again.
        """
        if not self._owned.has_ring or to == self._owned.me:
            return
        if not self.is_about_ring(wanted) and not self._owned.startup_grace.is_over(now):
            return
        is_permanent = to not in self._directory.ephemeral.known
        self.respond(wanted, self._owned.donate(wanted, to) if is_permanent else None, to, now)

    def handle_block_request(self, wanted: Range, usable: Range, to: PeerName, now: Instant) -> None:
        """Respond to an ephemeral host's request for space in ``wanted``.

        ``usable``: the part of ``wanted`` from which this host may lend a block.
        """
        if self.may_lend(to, now):
            self.respond(wanted, self._owned.lend(usable, to), to, now)

    def may_lend(self, to: PeerName, now: Instant) -> bool:
        """Whether the lease of this ephemeral host is known here, and our ring is current."""
        owned = self._owned
        return owned.has_ring and to in self._directory.ephemeral.active and owned.startup_grace.is_over(now)

    def respond(self, wanted: Range, given: Range | None, to: PeerName, now: Instant) -> None:
        """Respond to a request for space. ``given`` is the range that the peer gets; None: it is denied.

        There is no message for a grant: the peer sees its new range in our ring.
        """
        if given is None:
            self._owned.report_free()
            self.send(to, weave.SpaceDenied(wanted), now)
        else:
            self._journal.log("debug", f"gave {given} to {self._directory.label(to)}")
            self._journal.send(Broadcast(STATE))
        self.send_ring(to, now)

    def request_space(self, peer: PeerName, wanted: Range, now: Instant) -> None:
        """Ask a peer for free addresses of this range."""
        request = weave.BlockRequest if self._owned.is_ephemeral else weave.SpaceRequest
        self.send(peer, request(wanted), now)

    def request_ring(self, peer: PeerName, now: Instant) -> None:
        """Ask a peer for its ring, by requesting space outside the range: the denial comes with the ring."""
        beyond = self._owned.allocation_range.end
        self.request_space(peer, Range(beyond, beyond + 1), now)

    def is_about_ring(self, wanted: Range) -> bool:
        """Whether a request for space was sent by ``request_ring``."""
        return wanted.clip(self._owned.allocation_range).size <= 0

    def send_in_use(self, to: PeerName, addresses: Iterable[int], now: Instant) -> None:
        """Tell a tulle peer which addresses we use without owning them.

        The peer may be about to take over their range (``takeover``), and then gives these addresses to us.
        """
        if to in self._directory.natives and (batch := tuple(sorted(addresses)[: weave.MAX_IN_USE])):
            self.send(to, weave.InUse(batch), now)

    def exchange_rings(self, peer: PeerName, now: Instant) -> None:
        """Send a peer our ring and ask for its ring."""
        self.send_ring(peer, now)
        self.request_ring(peer, now)

    def send_ring(self, to: PeerName, now: Instant) -> None:
        self.send(to, weave.RingUpdate(self._state(self._nicknames())), now)

    def send(self, to: PeerName, message: weave.Direct, now: Instant) -> None:
        self._journal.send(Unicast(to, weave.encode_direct(message, self._owned.me, now.wall)))

    def _state(self, nicknames: Mapping[PeerName, str]) -> weave.State:
        if self._owned.has_ring:
            return weave.State(nicknames, votes=None, ring=self._owned.ring)
        return weave.State(nicknames, votes=self._election.votes, ring=None)

    def _nicknames(self) -> dict[PeerName, str]:
        return self._directory.nicknames(self._owned.ring.owners)

    def _merge(self, theirs: Ring, sender: PeerName, now: Instant) -> None:
        had_ring = self._owned.has_ring
        try:
            lost, sender_is_outdated = self._owned.merge(theirs)
        except RingMismatch as mismatch:
            if self._resolve_other_seeds(theirs, sender, now):
                return
            raise Incompatible(f"{self._directory.label(sender)}: {mismatch}") from None
        if self._owned.has_ring and not had_ring:  # the election is over: delete our stored vote
            self._journal.save(VOTE, VOTE_KEY, None)
        for piece in lost:
            self._journal.log("warning", lost_range(piece, self._owned, self._directory))
        if sender_is_outdated:
            self.send_ring(sender, now)

    def _resolve_other_seeds(self, theirs: Ring, sender: PeerName, now: Instant) -> bool:
        """Handle a ring with other seeds. Returns True if it or our ring yields, False if neither can."""
        ours = self._owned.ring
        if self._unused_ring is None or ours.range != theirs.range or ours.seeds == theirs.seeds:
            return False
        if self._unused_ring.is_yielding(theirs):  # the sender is about to replace its ring with ours
            self.send_ring(sender, now)
            return True
        if not self._unused_ring.should_yield_to(theirs, sender):
            return False
        self._unused_ring.yield_to(theirs)
        label = self._directory.label(sender)
        self._journal.log("info", f"no address was in use, so the IPAM ring of {label} replaces ours")
        self._journal.send(Broadcast(STATE))
        return True

    @property
    def _electorate(self) -> Set[PeerName]:
        """The reachable peers that may propose or vote. Ephemeral hosts never do."""
        return self._directory.reachable - self._directory.ephemeral.known

    def _carry_out_step(self, step: Step) -> None:
        """Do what the election asks for after an event.

        ``step.chosen``: the election is over, and these peers own the first ring. ``step.vote``: our vote has
        changed. ``step.ask``: other peers should be asked for a ring.
        """
        if step.chosen is not None:
            self._owned.divide(step.chosen)
            self._journal.save(VOTE, VOTE_KEY, None)  # deletes the vote
            count = len(step.chosen)
            among = "belongs to this peer" if count == 1 else f"is divided among {count} peers"
            self._journal.log("info", f"{written(self._owned.allocation_range)} {among} now")
        elif step.vote is not None:
            self._journal.save(VOTE, VOTE_KEY, vote_record(*step.vote))
        if step.ask:
            self._journal.send(Broadcast(RING_QUERY))
        elif step.vote is not None or step.chosen is not None:
            self._journal.send(Broadcast(STATE))
