"""Asks other peers for address space.

For each wanted range one peer is asked at a time, chosen at random among the reachable owners and weighted by
the free addresses that they report. After a denial the next owner is asked. A request has failed when every
owner has denied it. While an owner is unreachable or has not responded, the request stays open.

A denial arrives in two messages: the denial itself (``denial_received``), and then the peer's ring
(``ring_received``). Only the second makes it final (``denied``).
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from tulle.instant import Instant
from tulle.ipam.directory import Directory
from tulle.ipam.ring import Range, Ring
from tulle.mesh.peername import PeerName

TIMEOUT = 5.0
"""Seconds to wait for a response before asking again, because messages can be lost."""

TULLE_TIMEOUT = 1.0
"""The ``TIMEOUT`` for peers that run tulle, which respond immediately."""

FIRST_CHOICE_ATTEMPTS = 3
"""An ephemeral host first asks its coordinator, the host that reclaims its blocks. After this many attempts
it prefers other owners, because a coordinator with a full disk cannot respond.
"""

_FORGET = 60.0
"""Seconds after its last attempt at which a request is dropped."""


@dataclass(slots=True)
class _Query:
    """The state of the request for one range."""

    asked: PeerName | None = None  # the peer whose response is awaited
    asked_at: float = 0.0
    attempts: int = 0
    denying: set[PeerName] = field(default_factory=set)
    """The peers whose denial has arrived, but not yet the ring that follows it."""
    denied: set[PeerName] = field(default_factory=set)  # the peers whose denial is final


class SpaceRequests:
    """The open requests for space, one for each wanted range.

    Callers repeat ``request`` until they have an address. ``send`` sends a peer the request for a range.
    """

    def __init__(
        self,
        peers: Directory,
        rng: Random,
        send: Callable[[PeerName, Range, Instant], None],
        is_ephemeral: bool = False,
    ) -> None:
        self.peers, self._rng, self.send, self._is_ephemeral = peers, rng, send, is_ephemeral
        self._queries: dict[Range, _Query] = {}

    def request(self, wanted: Range, ring: Ring, now: Instant) -> bool:
        """Ask an owner for space in ``wanted``, unless the previous request may still get its response.

        Returns True while the request is open, and False once every owner has denied it.
        """
        donors, reachable = self.donors(wanted, ring), self.peers.reachable
        query = self._queries.setdefault(wanted, _Query())
        can_respond = query.asked in donors and query.asked in reachable
        if can_respond and now.mono < self._retry_at(query):
            return True  # its response may still come
        candidates = {
            peer: free for peer, free in donors.items() if peer in reachable and peer not in query.denied
        }
        if candidates:
            query.asked, query.asked_at = self._choose(candidates, query.attempts), now.mono
            query.attempts += 1
            self.send(query.asked, wanted, now)
            return True
        query.asked = None
        if all(peer in query.denied and peer in reachable for peer in donors):
            del self._queries[wanted]
            return False
        return True  # an unreachable owner may have space

    def donors(self, wanted: Range, ring: Ring) -> dict[PeerName, int]:
        """The other permanent owners of a part of the range, with their free counts."""
        owners = ring.free_by_owner(wanted).items()
        me, ephemeral = self.peers.me, self.peers.ephemeral.known
        return {peer: free for peer, free in owners if peer != me and peer not in ephemeral}

    def is_out_of_reach(self, wanted: Range, ring: Ring) -> bool:
        """Whether only unreachable peers can have free addresses in the range."""
        free_by_donor = self.donors(wanted, ring)
        reachable = free_by_donor.keys() & self.peers.reachable
        some_are_unreachable = free_by_donor.keys() != reachable
        return some_are_unreachable and not any(free_by_donor[peer] for peer in reachable)

    def denial_received(self, peer: PeerName, wanted: Range) -> None:
        """Note a denial. It applies only when the peer's ring follows (``ring_received``), because the peer
        may just have given the range to another owner, which must be asked too.
        """
        if (query := self._queries.get(wanted)) is not None:
            query.denying.add(peer)

    def ring_received(self, peer: PeerName, theirs: Ring, merged: Ring) -> None:
        """Make the peer's denials final, now that its ring ``theirs`` has arrived and was ``merged``.

        A denial is dropped if the peer owns more of the wanted range than it knew. It is then asked again.
        """
        for wanted, query in self._queries.items():
            if peer in query.denying:
                query.denying.remove(peer)
                if _owned(merged, peer, wanted) <= _owned(theirs, peer, wanted):
                    self.denied(peer, wanted)

    def denied(self, peer: PeerName, wanted: Range) -> None:
        """The peer has nothing free in this range."""
        query = self._queries.get(wanted)
        if query is not None:
            query.denied.add(peer)
            if query.asked == peer:
                query.asked = None

    def fulfilled(self, wanted: Range) -> None:
        """An address of this range was found: the next request starts from the beginning, and immediately."""
        self._queries.pop(wanted, None)

    def forget_denials(self, now: Instant) -> None:
        """Let requests that wait for an unreachable owner ask the other owners again, which may have space by
        now. Also drop old requests.
        """
        for wanted, query in list(self._queries.items()):
            if query.asked is None and now.mono >= query.asked_at + TIMEOUT:
                query.denied.clear()
            if now.mono - query.asked_at > _FORGET:
                del self._queries[wanted]

    def unreachable_owners(self, wanted: Range, ring: Ring) -> list[PeerName]:
        return sorted(self.donors(wanted, ring).keys() - self.peers.reachable)

    def _retry_at(self, query: _Query) -> float:
        return query.asked_at + (TULLE_TIMEOUT if query.asked in self.peers.natives else TIMEOUT)

    def _choose(self, free: dict[PeerName, int], attempts: int) -> PeerName:
        """Choose at random, weighted by free counts; peers that report none are asked last."""
        coordinator = self.peers.ephemeral.coordinator
        if self._is_ephemeral and coordinator is not None and coordinator in free:
            if attempts < FIRST_CHOICE_ATTEMPTS or len(free) == 1:
                return coordinator
            free = {peer: count for peer, count in free.items() if peer != coordinator}
        # The 0.001 keeps the choice random among peers that all report no free address.
        weights = {peer: (free[peer] + 0.001) * self._rng.random() for peer in sorted(free)}
        return max(weights, key=weights.__getitem__)


def _owned(ring: Ring, peer: PeerName, wanted: Range) -> int:
    """The number of wanted addresses that a peer owns."""
    return sum(max(0, owned.clip(wanted).size) for owned in ring.owned_ranges(peer))
