"""Takes over the ranges of a peer that is gone (``tulle host rm``).

A takeover by mistake makes two peers allocate the same addresses, which no protocol can repair. And no peer
can know whether another peer is gone for good: a host that is cut off is as silent as a host that is powered
off, and its containers keep running without the daemon. So the ranges of a peer are taken only with
``force``, by which the operator confirms that the peer is gone. Without ``force``, the error lists the risks.

Every other peer is first asked for its ring, because it may have got space from the lost peer that we do not
know of. Owners that do not respond are listed, beforehand as a warning and afterwards in the result.

The ring is fetched with a request for space outside the whole range. No peer owns space there, so every peer,
even a Weave Net peer, responds with a denial and its ring.

Containers on another peer may use addresses of the lost peer: a host that starts again with an empty disk has
a new peer ID, but still runs its containers. Each such address goes to the peer that uses it. Peers that run
tulle report these addresses before they send their ring.

Two peers may remove the same peer concurrently. So the ranges do not simply go to the peer that runs the
command. Every peer computes the same recipient from the owners that responded.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import msgspec

from tulle.errors import UserError
from tulle.instant import Instant
from tulle.ipam.directory import Directory
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring import Range
from tulle.kubernetes_remedies import DELETE_NODE
from tulle.mesh.peername import PeerName

OTHERS_TIMEOUT = 1.0
"""Seconds that peers without ranges have to respond; they may have no address management at all."""

OWNERS_TIMEOUT = 5.0
"""Seconds that owners have to respond."""


class TakenOver(msgspec.Struct, frozen=True):
    """Result of a takeover. ``unasked``: owners that were unreachable, or did not respond."""

    peer: PeerName
    ranges: tuple[Range, ...]
    unasked: tuple[PeerName, ...]

    @property
    def addresses(self) -> int:
        """How many addresses changed hands."""
        return sum(piece.size for piece in self.ranges)


@dataclass(slots=True)
class _PendingTakeover:
    ticket: int
    peer: PeerName
    force: bool
    deadline: float  # after ``OTHERS_TIMEOUT``
    owners_deadline: float  # after ``OWNERS_TIMEOUT``
    awaits_only_owners: bool = False  # ``deadline`` has passed
    unanswered: set[PeerName] = field(default_factory=set)  # the peers whose ring has not arrived
    in_use: dict[PeerName, Iterable[int]] = field(default_factory=dict)  # see ``in_use_received``


class Takeovers:
    """The takeovers in progress on this peer. Each waits for the other peers' rings, and then transfers the
    lost peer's ranges.
    """

    def __init__(
        self,
        owned: OwnedRanges,
        peers: Directory,
        journal: Journal,
        ask: Callable[[PeerName, Instant], None],
        ownership_changed: Callable[[Instant], None],
        in_use: Callable[[], Iterable[int]],
    ) -> None:
        """``ask`` requests a peer's ring, ``ownership_changed`` is called after ranges changed owners, and
        ``in_use`` returns the addresses that are in use here but owned by others. ``journal`` responds to the
        operator's request, which a ``ticket`` identifies.
        """
        self._owned, self._peers, self._journal = owned, peers, journal
        self._ask, self._ownership_changed, self._in_use = ask, ownership_changed, in_use
        self._pending: list[_PendingTakeover] = []
        self._closed: UserError | None = None  # set when this peer leaves: the error for all takeovers

    def start(self, ticket: int, peer: PeerName, force: bool, now: Instant) -> None:
        """Begin to take over the ranges of ``peer``. The result, a ``TakenOver``, goes to the journal."""
        if peer == self._owned.me:
            how = f"`tulle cluster leave` on it (Kubernetes: {DELETE_NODE})"
            self._journal.refuse(ticket, UserError(f"this host cannot remove itself; use {how}"))
            return
        if self._closed is not None:
            self._journal.refuse(ticket, self._closed)
            return
        takeover = _PendingTakeover(
            ticket, peer, force, deadline=now.mono + OTHERS_TIMEOUT, owners_deadline=now.mono + OWNERS_TIMEOUT
        )
        if self._refuse_without_force(takeover):
            return
        takeover.unanswered = set(self._peers.reachable) - {peer}
        for other in sorted(takeover.unanswered):
            self._ask(other, now)
        self._pending.append(takeover)
        self.tick(now)

    def risks(self, peer: PeerName) -> str:
        """The risks of taking over the ranges of this peer, and what to do; "" if it owns nothing."""
        if peer not in self._owned.ring.owners:
            return ""
        who = self._peers.label(peer)
        if peer in self._peers.reachable:
            how = f"run `tulle cluster leave` there (Kubernetes: {DELETE_NODE})"
            return (
                f"{who} is reachable now, so its addresses are in use: {how}, or,"
                " if another host pretends to be it, add --force"
            )
        text = (
            f"{who} cannot be reached, but its containers may run, and then their addresses would be"
            " allocated a second time"
        )
        if names := ", ".join(map(self._peers.label, self._unreachable_owners(peer))):
            text += (
                f". {names} may own some of its addresses and cannot be reached either: bring them back first"
            )
        return f"{text}. If you know that {who} and its containers are gone for good, repeat with --force"

    def ring_received(self, peer: PeerName, now: Instant) -> None:
        for takeover in self._pending:
            takeover.unanswered.discard(peer)
        self.tick(now)

    def in_use_received(self, peer: PeerName, addresses: Iterable[int]) -> None:
        """The peer uses these addresses without owning them."""
        for takeover in self._pending:
            takeover.in_use[peer] = addresses

    def reachable_changed(self, now: Instant) -> None:
        for takeover in self._pending:
            takeover.unanswered &= self._peers.reachable
        self.tick(now)

    def cancel(self, ticket: int) -> None:
        """Drop a takeover without a response."""
        self._pending = [takeover for takeover in self._pending if takeover.ticket != ticket]

    def close(self, reason: UserError) -> None:
        """This peer leaves: refuse all takeovers, because it could not keep the ranges."""
        self._closed = reason
        for takeover in self._pending:
            self._journal.refuse(takeover.ticket, reason)
        self._pending.clear()

    def next_deadline(self) -> float:
        """When the next takeover has waited long enough."""
        due = (each.owners_deadline if each.awaits_only_owners else each.deadline for each in self._pending)
        return min(due, default=float("inf"))

    def _recipient(self, takeover: _PendingTakeover, unasked: Iterable[PeerName]) -> PeerName:
        """The peer that gets the ranges. Peers that remove the same host should choose alike."""
        ephemeral = self._peers.ephemeral
        if takeover.peer in ephemeral.known and ephemeral.coordinator is not None:
            # The coordinator reclaims the blocks of all ephemeral hosts, and may be doing so right now.
            return ephemeral.coordinator
        owners = self._owned.ring.owners.difference(unasked, {takeover.peer}, ephemeral.known)
        # Take the nearest peer ID by XOR. All peers agree on it, and it differs between lost peers.
        return min(owners, key=lambda owner: owner ^ takeover.peer, default=self._owned.me)

    def _unreachable_owners(self, peer: PeerName) -> list[PeerName]:
        permanent = self._owned.ring.owners - self._peers.ephemeral.known
        return sorted(permanent - self._peers.reachable - {peer, self._owned.me})

    def _refuse_without_force(self, takeover: _PendingTakeover) -> bool:
        """If the peer owns ranges and ``force`` is not set, respond with the risks and return True."""
        text = "" if takeover.force else self.risks(takeover.peer)
        if text:
            self._journal.refuse(takeover.ticket, UserError(text, 409))
        return text != ""

    def tick(self, now: Instant) -> None:
        """Finish the takeovers that have all rings, or have waited long enough."""
        for takeover in list(self._pending):
            silent_owners = takeover.unanswered & self._owned.ring.owners
            is_due = now.mono >= takeover.deadline
            has_timed_out = (is_due and not silent_owners) or now.mono >= takeover.owners_deadline
            if not takeover.unanswered or has_timed_out:
                self._finish(takeover, silent_owners, now)
            elif is_due:  # an owner is silent, and gets more time
                takeover.awaits_only_owners = True

    def _finish(self, takeover: _PendingTakeover, silent_owners: set[PeerName], now: Instant) -> None:
        self._pending.remove(takeover)
        if self._refuse_without_force(takeover):  # again: the received rings may show that it owns ranges
            return
        unasked = sorted({*self._unreachable_owners(takeover.peer), *silent_owners})
        recipient = self._recipient(takeover, unasked)
        ranges = self._owned.transfer(takeover.peer, recipient, self._users(takeover))
        self._journal.answer(takeover.ticket, TakenOver(takeover.peer, tuple(ranges), tuple(unasked)))
        if ranges:
            self._ownership_changed(now)

    def _users(self, takeover: _PendingTakeover) -> dict[int, PeerName]:
        """Which peer uses which address; if two use the same address, the lower peer ID wins."""
        used_by = {**takeover.in_use, self._owned.me: self._in_use()}
        lowest_last = sorted(used_by, reverse=True)  # later entries overwrite earlier ones
        return {address: peer for peer in lowest_last for address in used_by[peer]}
