"""Gives all ranges of this peer to another peer when the host leaves.

Several hosts may leave concurrently, and hand their ranges to each other. So a leaving host does this:

1. It gives its ranges to a peer that it has not seen leaving. If other hosts give it ranges later, it passes
   those on too.
2. It waits until each peer has sent a ring that shows the handover. Such a ring has all ranges that the peer
   has given to this host. And the peer now knows that this host is leaving, so it will give it no more.
3. It stops waiting ``CONFIRM_TIMEOUT`` after its last handover.

A ring *entry* is one range with its owner (``peer``) and version; its ``token`` is the range's first address.
A peer's ring *shows* an entry if it has that token with the same or a later version.
"""

import math
from collections.abc import Callable

import msgspec

from tulle.instant import Instant
from tulle.ipam.directory import Directory
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring import TAKEOVER_STEP, Entry, Ring
from tulle.mesh.peername import PeerName

CONFIRM_TIMEOUT = 3.0
"""Seconds to wait for the other peers to confirm."""

MAX_ASKED = 64
"""Maximum number of peers that are asked for a confirmation."""


class HandoverResult(msgspec.Struct, frozen=True):
    """Result of leaving.

    - ``recipient`` got the ranges. It is None if there was nothing to give, or if no suitable peer is
      reachable, and this peer remains their owner.
    - ``confirmed``: the recipient has confirmed that it owns the ranges, or there was nothing to give.
    """

    recipient: PeerName | None
    confirmed: bool


class Handover:
    """The state of this peer's departure. ``start`` begins it, and the result is a ``HandoverResult``."""

    def __init__(
        self,
        owned: OwnedRanges,
        directory: Directory,
        journal: Journal,
        exchange_rings: Callable[[PeerName, Instant], None],
        ownership_changed: Callable[[Instant], None],
    ) -> None:
        """``exchange_rings`` sends a peer our ring and asks for its ring.

        ``ownership_changed`` is called after ranges changed owners.
        """
        self._owned, self._directory, self._journal = owned, directory, journal
        self._exchange_rings, self._ownership_changed = exchange_rings, ownership_changed
        self._tickets: list[int] = []  # the numbers of the requests to leave that wait for their result
        self._departed: set[PeerName] = set()
        """The peers that have left too, or were removed, since our handover began."""
        self._recipient: PeerName | None = None
        self._handed_over: dict[int, Entry] = {}
        """All entries given away, by token."""
        # Leaving waits until both of these are empty.
        self._unconfirmed_entries: dict[int, Entry] = {}
        """The part of ``_handed_over`` that its recipient's ring has not shown yet."""
        self._unconfirmed_peers: set[PeerName] = set()
        """Peers whose ring has not shown all of ``_handed_over`` yet. They might still give us ranges."""
        self._deadline = math.inf
        self.started = False

    def start(self, ticket: int, now: Instant) -> None:
        """Give everything away. The result is the journal's event ``Done`` with this ticket."""
        self.started = True
        self._tickets.append(ticket)
        self._departed.clear()
        if self._has_ranges_to_give():
            self._hand_over(now)
        elif self._unconfirmed_entries:  # the user repeats a request that had timed out
            self._request_confirmations(now)
        else:
            self._finish(confirmed=True)

    def merged(self, before: Ring, now: Instant) -> None:
        """While leaving, pass on any ranges that a merge has given us. ``before`` is our previous ring."""
        if not self.started:
            return
        earlier = {entry.token: entry for entry in before.entries}
        for entry in self._owned.ring.entries:
            previous = earlier.get(entry.token, entry)
            # A version rises this far only if the previous owner has left or was removed. That owner will not
            # confirm this entry any more, and must get no further ranges.
            if previous.peer != entry.peer and entry.version - previous.version >= TAKEOVER_STEP:
                self._departed.add(previous.peer)
                self._unconfirmed_entries.pop(entry.token, None)
        if self._has_ranges_to_give():
            self._hand_over(now)

    def ring_received(self, peer: PeerName, theirs: Ring | None) -> None:
        """Note what a peer's ring confirms, and finish if nothing is left.

        ``theirs`` was merged already. It is None if the peer has no ring.
        """
        versions = {} if theirs is None else {entry.token: entry.version for entry in theirs.entries}

        def is_shown(entry: Entry) -> bool:
            return versions.get(entry.token, -1) >= entry.version

        for token, entry in list(self._unconfirmed_entries.items()):
            if entry.peer == peer and is_shown(entry):
                del self._unconfirmed_entries[token]
        if all(map(is_shown, self._handed_over.values())):
            self._unconfirmed_peers.discard(peer)
        if not (self._unconfirmed_entries or self._unconfirmed_peers or self._has_ranges_to_give()):
            self._finish(confirmed=True)

    def tick(self, now: Instant) -> None:
        if now.mono >= self._deadline:
            self._finish(confirmed=not self._unconfirmed_entries and not self._has_ranges_to_give())

    def next_deadline(self) -> float:
        return self._deadline

    def _has_ranges_to_give(self) -> bool:
        """Whether we still own ranges. An ephemeral host gives none: a permanent host reclaims them."""
        return self._owned.me in self._owned.ring.owners and not self._owned.is_ephemeral

    def _hand_over(self, now: Instant) -> None:
        excluded = self._departed | self._directory.ephemeral.known
        self._recipient = choose_recipient(self._owned.ring, self._directory.reachable - excluded)
        if self._recipient is None:
            self._finish(confirmed=False)
            return
        mine = {entry.token for entry in self._owned.ring.entries if entry.peer == self._owned.me}
        self._owned.transfer(self._owned.me, to=self._recipient, users={})  # the recipient gets every address
        given = {entry.token: entry for entry in self._owned.ring.entries if entry.token in mine}
        self._unconfirmed_entries |= given
        self._handed_over |= given
        self._ownership_changed(now)
        self._request_confirmations(now)

    def _request_confirmations(self, now: Instant) -> None:
        """Ask the recipients whether they know of their ranges, and up to ``MAX_ASKED`` reachable peers
        whether they gave us more. This restarts the timeout.
        """
        self._deadline = now.mono + CONFIRM_TIMEOUT
        self._unconfirmed_peers = set(sorted(self._directory.reachable - self._departed)[:MAX_ASKED])
        recipients = {entry.peer for entry in self._unconfirmed_entries.values()}
        for peer in sorted(self._unconfirmed_peers | recipients):
            self._exchange_rings(peer, now)

    def _finish(self, confirmed: bool) -> None:
        self._deadline = math.inf
        for ticket in self._tickets:
            self._journal.answer(ticket, HandoverResult(self._recipient, confirmed))
        self._tickets.clear()


def choose_recipient(ring: Ring, candidates: frozenset[PeerName]) -> PeerName | None:
    """Choose the peer that gets the ranges of a leaving host. Peers that own ranges are preferred."""
    return min((ring.owners & candidates) or candidates, default=None)
