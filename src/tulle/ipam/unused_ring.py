"""Lets two groups of hosts merge that bootstrapped IPAM separately, if one group has no address in use.

Each ring is identified by its *seed digest*, a hash of the peers that first owned it. Rings with different
digests cannot be merged, so one ring *yields*: its hosts replace it with the other ring. An unused ring
yields to a used ring. Of two unused rings, the ring with the higher digest yields. A host never gives up a
ring in which it has an address, so no address is duplicated.

A merge has two steps, because a handshake carries only a ring's digest and its ``Use``:

1. In the handshake, both hosts accept the link although their seeds differ, and note which ring will yield.
2. When the winning ring arrives by gossip, the other host replaces its own ring, and broadcasts the new one.
   The rest of its group then follows, as each sees that an owner of the old ring has yielded.

A group must not split. So a host is the first to yield only if all owners of its ring are its neighbours, and
run tulle with this feature. One of them may still allocate an address at that moment. Its ring is then a used
ring, which wins after all if the other ring is unused. Otherwise that host refuses the other hosts.
"""

from collections import deque
from collections.abc import Mapping
from enum import StrEnum

from tulle.ipam.directory import Directory
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.required_settings import BOOTSTRAP_FEATURE, required_settings, seed_digest
from tulle.ipam.ring import Ring
from tulle.mesh.links.required_settings import RequiredSetting
from tulle.mesh.peername import PeerName

USE_FEATURE = "AddressDivisionUse"
"""The handshake feature that carries a ``Use``. Weave Net sends none, and cannot merge."""

MAX_MERGES = 16
"""The number of recent merges that a host remembers, so that failed attempts cannot fill its memory."""


class Use(StrEnum):
    """What a host says in the handshake about the addresses of its ring."""

    USED = "used"
    """Some address is allocated, so this ring never yields."""
    UNUSED = "unused"
    """No address is allocated, and all owners can follow. This host may be the first to yield."""
    UNKNOWN = "unknown"
    """The ring shows no use, but addresses may be in use anyway: on an owner that is out of reach, or on
    isolated networks. This host yields only after another owner of its ring has yielded.
    """
    NO_RING = "none"


class UnusedRing:
    """Decides which ring yields, in the handshake and for gossip."""

    def __init__(self, owned: OwnedRanges, peers: Directory) -> None:
        self._owned, self._peers = owned, peers
        self._accepted_digests: deque[str] = deque(maxlen=MAX_MERGES)
        """The seed digests of the rings to which this host has agreed to yield, in step 1."""
        self._yielding_digests: deque[str] = deque(maxlen=MAX_MERGES)
        """The seed digests of the rings that yield to ours, including this host's former rings."""
        self._former_rings: deque[Ring] = deque(maxlen=MAX_MERGES)
        """The rings that this host has given up. One of them can still win, if it was used meanwhile."""
        self._owners_without_ring: set[PeerName] = set()
        """The owners that have lost their state. If such a host later sends another ring, that does not prove
        that it has yielded.
        """

    # --- step 1: the handshake

    def required_settings(self) -> tuple[RequiredSetting, ...]:
        """What this host announces and checks in a handshake.

        The handshake calls a setting's ``negotiate`` only if the peer has another value: another ``Use``, or
        another seed digest. Its result says whether to accept the peer anyway.
        """
        use = RequiredSetting(USE_FEATURE, self._use().value, complaint="", negotiate=self._accept_any_use)
        return *required_settings(self._owned.ring, negotiate=self._agree_on_winner), use

    def _accept_any_use(self, peer: PeerName, features: Mapping[str, str]) -> bool:
        """Hosts need not share a ``Use``. This only records the owners that have lost their ring."""
        if features[USE_FEATURE] == Use.NO_RING and peer in self._owned.ring.owners:
            self._owners_without_ring.add(peer)
        return True

    def _agree_on_winner(self, peer: PeerName, features: Mapping[str, str]) -> bool:
        """Record which ring will yield. Returns False if neither can, so that the link is refused."""
        their_digest, their_use = features[BOOTSTRAP_FEATURE], features.get(USE_FEATURE)
        if their_use is None:  # the peer cannot merge
            return False
        if self._ours_ranks_below(their_digest, theirs_is_used=their_use == Use.USED):
            # Only an UNUSED host may yield first. But any host may follow an owner that has yielded. An owner
            # that has not yielded refuses this link itself.
            if peer not in self._owned.ring.owners and self._use() is not Use.UNUSED:
                return False
            self._accepted_digests.append(their_digest)
            return True
        # Our ring does not yield, so theirs must. That takes a host that may be the first to yield: this
        # peer, or an earlier peer with the same ring. If both rings are used, neither yields.
        if their_use == Use.UNUSED and their_digest not in self._yielding_digests:
            self._yielding_digests.append(their_digest)
        return their_use != Use.USED and their_digest in self._yielding_digests

    # --- step 2: gossip with a ring of other seeds

    def is_yielding(self, theirs: Ring) -> bool:
        """Whether the sender of ``theirs`` is about to replace that ring with ours."""
        digest = seed_digest(theirs)
        is_expected = theirs.is_unused and digest in self._yielding_digests
        return is_expected and not self._ours_ranks_below(digest, theirs_is_used=False)

    def should_yield_to(self, theirs: Ring, sender: PeerName) -> bool:
        """Whether ``theirs`` wins against our ring, and the rest of our group will adopt it too."""
        digest = seed_digest(theirs)
        follows_owner = sender in self._owned.ring.owners and sender not in self._owners_without_ring
        may_yield_first = digest in self._accepted_digests or self._use() is Use.UNUSED
        return (follows_owner or may_yield_first) and self._ours_ranks_below(
            digest, theirs_is_used=not theirs.is_unused
        )

    def yield_to(self, theirs: Ring) -> None:
        """Replace our ring with ``theirs``."""
        ours = self._owned.ring
        self._owned.adopt(theirs)
        # If we return to a ring that we had given up, the sender may not know all ranges that we gave away.
        for former in self._former_rings:
            if former.seeds == theirs.seeds:
                self._owned.merge(former)
        self._former_rings.append(ours)
        self._yielding_digests.append(seed_digest(ours))
        self._accepted_digests.clear()

    # --- whether our ring is used

    def publish_first_use(self) -> bool:
        """After the first allocation, correct our free counts in the ring without the usual delay.

        Other hosts tell from these counts whether the ring is used.

        Returns whether the ring has changed.
        """
        ring = self._owned.ring
        if ring.is_unused and self._owned.free_counts_changed:
            self._owned.report_free()
        return self._owned.ring is not ring

    def _ours_ranks_below(self, their_digest: str, theirs_is_used: bool) -> bool:
        """Whether our ring is the one that must yield."""
        return not self._is_used() and (theirs_is_used or their_digest < seed_digest(self._owned.ring))

    def _is_used(self) -> bool:
        """Whether the ring's free counts show an allocation, or this host has one that they may not show."""
        owned = self._owned
        return not owned.ring.is_unused or any(
            address in owned.allocation_range for address in owned.allocations
        )

    def _use(self) -> Use:
        if not self._owned.has_ring:
            return Use.NO_RING
        if self._is_used():
            return Use.USED
        able_to_follow = {self._owned.me, *self._peers.neighbours_with(USE_FEATURE)}
        all_can_follow = self._owned.ring.owners <= able_to_follow
        return Use.UNUSED if all_can_follow and not self._owned.has_isolated_networks else Use.UNKNOWN
