"""Lets two groups of hosts merge that bootstrapped IPAM separately, if one group has no address in use.

Rings with different seeds cannot be joined, so one replaces the other. An unused ring yields to a used ring,
and of two unused rings the higher seed digest yields. The free counts show whether a ring is used.

A host never gives up a ring in which it has an address, so no address is duplicated. To keep its group
together, the first host yields only while all owners are its neighbours and can follow. If one of them
allocates at that moment, the ranking is repeated with its ring, or that host refuses the others.
"""

from collections import deque
from collections.abc import Callable, Mapping, Set

from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.required_settings import BOOTSTRAP_FEATURE, required_settings, seed_digest
from tulle.ipam.ring import Ring
from tulle.mesh.links.required_settings import RequiredSetting
from tulle.mesh.peername import PeerName

USE_FEATURE = "AddressDivisionUse"
USED, UNUSED, UNKNOWN, NO_RING = "used", "unused", "unknown", "none"
"""The values of that handshake feature. UNKNOWN: the ring shows no use, but that may be incomplete."""

MAX_MERGES = 16
"""Number of recent merges that are remembered."""


class UnusedRing:
    """Decides which of two rings yields, in the handshake and for gossip."""

    def __init__(self, owned: OwnedRanges) -> None:
        self._owned = owned
        self.neighbours_with: Callable[[str], Set[PeerName]] = lambda _: frozenset()
        """The neighbours that have announced a handshake feature."""
        self.has_isolated_networks = False
        """Their containers may have addresses that the ring does not show."""
        self._winners: deque[str] = deque(maxlen=MAX_MERGES)
        """The seed digests of rings to which this host has agreed to yield."""
        self._losers: deque[str] = deque(maxlen=MAX_MERGES)
        """The seed digests of rings whose hosts are yielding."""
        self._replaced: deque[Ring] = deque(maxlen=MAX_MERGES)
        self._lost_ring: set[PeerName] = set()
        """The owners that have connected without a ring. They can get another ring without yielding."""

    def required_settings(self) -> tuple[RequiredSetting, ...]:
        use = RequiredSetting(USE_FEATURE, self._use(), "", self._note_use)
        return *required_settings(self._owned.ring, self._negotiate), use

    def publish_first_use(self) -> bool:
        """Correct the free counts immediately if they show no use. Returns whether the ring has changed."""
        ring = self._owned.ring
        if ring.is_unused and self._owned.free_counts_changed:
            self._owned.report_free()
        return self._owned.ring is not ring

    def is_yielding(self, theirs: Ring) -> bool:
        """Whether this ring is about to be replaced with ours."""
        digest = seed_digest(theirs)
        return theirs.is_unused and digest in self._losers and not self._loses(digest, is_used=False)

    def yield_to(self, theirs: Ring, sender: PeerName) -> bool:
        """Replace our ring with this ring of other seeds, if that is safe."""
        digest, ours = seed_digest(theirs), self._owned.ring
        has_yielded = sender in ours.owners and sender not in self._lost_ring
        is_agreed = has_yielded or digest in self._winners or self._use() == UNUSED
        if not is_agreed or not self._loses(digest, is_used=not theirs.is_unused):
            return False
        self._owned.adopt(theirs)
        for former in self._replaced:
            if former.seeds == theirs.seeds:  # the sender may not know of all ranges that we gave away
                self._owned.merge(former)
        self._replaced.append(ours)
        self._losers.append(seed_digest(ours))
        self._winners.clear()
        return True

    def _negotiate(self, peer: PeerName, features: Mapping[str, str]) -> bool:
        """Whether to accept a link to a host with other seeds, because one of the two rings will yield."""
        digest, use = features[BOOTSTRAP_FEATURE], features.get(USE_FEATURE)
        if use is None:  # up to version 0.12
            return False
        if self._loses(digest, is_used=use == USED):
            # An owner that has not yielded refuses this link, because our ring is not among its losers.
            if may_yield := peer in self._owned.ring.owners or self._use() == UNUSED:
                self._winners.append(digest)
            return may_yield
        if use == UNUSED and digest not in self._losers:
            self._losers.append(digest)
        return use != USED and digest in self._losers

    def _loses(self, digest: str, is_used: bool) -> bool:
        return not self._is_used() and (is_used or digest < seed_digest(self._owned.ring))

    def _note_use(self, peer: PeerName, features: Mapping[str, str]) -> bool:
        if features[USE_FEATURE] == NO_RING and peer in self._owned.ring.owners:
            self._lost_ring.add(peer)
        return True

    def _is_used(self) -> bool:
        owned = self._owned
        return not owned.ring.is_unused or any(map(owned.allocation_range.__contains__, owned.allocations))

    def _use(self) -> str:
        if not self._owned.has_ring:
            return NO_RING
        if self._is_used():
            return USED
        can_follow = {self._owned.me, *self.neighbours_with(USE_FEATURE)}
        return UNUSED if self._owned.ring.owners <= can_follow and not self.has_isolated_networks else UNKNOWN
