"""Obtains some address space before the first container needs it.

A host that joins after the IPAM bootstrap owns nothing, and other hosts may own nothing in the default
subnet. So a host has two ``Prefetch`` objects, which ask for space while other peers have plenty:

- In the default subnet, it asks for little, because its space is lost to all hosts if it disappears.
- In the reserve, it asks for a good part. The reserve is small, and the host needs that part to start
  containers during a partition.

A host's *fair share* is the size of the reserve divided by the number of reachable hosts. A host without
containers gets a *starter share*, usually half of the fair share, and the rest with its first container. The
more of the reserve unreachable hosts own, the less a new host takes; it asks again when it needs more.
``rebalancer`` restores a share that has shrunk.

``update`` schedules a request if this host has no free address in the subnet. ``tick`` sends the request, and
repeats it until an address is free. In the reserve, the first container causes one more request, if the host
has at most half of its share free.
"""

import math
from collections import Counter
from random import Random

from tulle.instant import Instant
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring import Range
from tulle.ipam.space_requests import SpaceRequests
from tulle.mesh.peername import PeerName

MIN_SPARE = 16
"""Space is requested only from a *span*, the adjacent ranges of one owner, with this many free addresses."""

MAX_REQUEST = 256
"""Maximum number of addresses to ask for; the giver keeps half of them."""

DELAY_FACTOR = 1e-4
"""The first request has a random delay of up to this many seconds times the cube of the number of peers.

Three costs grow with that number: all peers ask, each transfer is sent to all peers, and handling it takes
longer. With the delay, large clusters send no more messages per second than small clusters.
"""

MIN_RETRY, MAX_RETRY = 5.0, 60.0
"""Seconds until the next request; the delay doubles each time, up to the maximum."""

STARTER_SHARE = 1024
"""The largest starter share while an owner is unreachable. With this many addresses of the reserve, a host
can allocate two addresses on every isolated /24 network.
"""

SCARCE = 0.25
"""If unreachable hosts own more than this fraction of the reserve, the next two limits apply."""

SCARCE_SHARE, SCARCE_STARTER_SHARE = 512, 16
"""The largest share of a host with containers (one address on every /24 network), and of a host without."""


class Prefetch:
    """Asks other peers in the background, so that this host has free addresses in ``subnet``.

    ``is_reserve``: ``subnet`` is the reserve, so ask for this host's ``share``. ``avoided``: a range at the
    end of ``subnet``, in which space is requested only if the rest has none to spare.
    """

    def __init__(
        self,
        owned: OwnedRanges,
        space_requests: SpaceRequests,
        subnet: Range,
        rng: Random,
        is_reserve: bool = False,
        avoided: Range | None = None,
    ) -> None:
        self._owned, self._space_requests, self.subnet, self._rng = owned, space_requests, subnet, rng
        self._peers = space_requests.peers
        self._is_reserve = is_reserve
        self._preferred = subnet if avoided is None else Range(subnet.start, avoided.start)
        self._awaits_first_container = is_reserve and not self._has_containers
        """Whether the first container, which raises this host's share of the reserve, is still to come."""
        self._wants_fair_share = False
        """Set from the first container until the next ``tick``, which then asks for the rest of the share."""
        self.due = math.inf
        """When ``tick`` has something to do."""
        self._retry_delay = MIN_RETRY
        self._lacking_since: float | None = None  # None while we have a free address
        self._delay_fraction: float | None = None
        """The random fraction of ``max_delay`` that the first request waits; None once it was sent."""

    def update(self, now: Instant) -> None:
        """Start or stop asking, depending on whether we lack space now."""
        if self._awaits_first_container and self._has_containers:
            self._awaits_first_container = False
            self._wants_fair_share = not self._lacks_space  # a host without space asks anyway
        if not self._lacks_space:
            self._retry_delay, self._lacking_since = MIN_RETRY, None
            self.due = now.mono if self._wants_fair_share else math.inf
            return
        if self._lacking_since is None:
            self._lacking_since, self._delay_fraction = now.mono, self._rng.random()
        if self._delay_fraction is not None:  # the first request is not sent yet; ``tick`` schedules retries
            # Computed again each time, because the number of peers grows while a cluster starts.
            self.due = self._lacking_since + self._delay_fraction * self.max_delay

    def tick(self, now: Instant) -> None:
        """Ask if it is time to, and if a peer has plenty."""
        if now.mono < self.due:
            return
        self._wants_fair_share = False
        if self._lacks_space:
            self._delay_fraction = None
            self.due = now.mono + self._retry_delay
            self._retry_delay = min(2 * self._retry_delay, MAX_RETRY)
        else:  # we have free addresses, but the first container has raised our share
            self.due = math.inf
            has_enough = self._owned.space.free_in(self.subnet) > self.share // 2
            if has_enough:
                return
        if self._is_reserve:
            self.request_share(now)
        else:
            self._request_small_range(now)

    def _request_small_range(self, now: Instant) -> None:
        """Ask for one of the largest ``_candidates``, outside the avoided range if possible."""
        pieces = self._candidates(self._preferred) or self._candidates(self.subnet)
        if pieces:
            largest = max(piece.size for piece in pieces)
            wanted = self._rng.choice([piece for piece in pieces if piece.size == largest])
            self._space_requests.request(wanted, self._owned.ring, now)

    def request_share(self, now: Instant, min_free: int = MIN_SPARE) -> bool:
        """Ask a peer that has at least ``min_free`` addresses of the reserve. False if no peer has.

        A peer gives at most half of what it has in the requested range, so ask for twice the share. If no
        span is that large, ask the richest peer for any part of the reserve; it gives its largest block.
        Asking for a small span instead would halve that span, and eventually no host would own enough
        adjacent addresses to allocate on a small isolated network.
        """
        requests, twice_the_share = self._space_requests, 2 * self.share
        permanent_peers = self._peers.reachable - self._peers.ephemeral.known
        spans = self._owned.ring.free_spans(self.subnet, permanent_peers)
        free_by_peer: Counter[PeerName] = Counter()
        for span in spans:
            free_by_peer[span.peer] += span.free
        spans = [span for span in spans if span.free >= MIN_SPARE and free_by_peer[span.peer] >= min_free]
        large_spans = [span for span in spans if span.range.size >= twice_the_share]
        if large_spans:  # ``request`` finds the owner of the range by itself
            end = self._rng.choice(large_spans).range.end
            requests.request(Range(end - twice_the_share, end), self._owned.ring, now)
        elif spans:
            most = max(free_by_peer[span.peer] for span in spans)
            donor = self._rng.choice([span.peer for span in spans if free_by_peer[span.peer] == most])
            requests.send(donor, self.subnet, now)
        return bool(spans)

    @property
    def max_delay(self) -> float:
        """See ``DELAY_FACTOR``."""
        return DELAY_FACTOR * len(self._peers.reachable) ** 3

    @property
    def _lacks_space(self) -> bool:
        return self._owned.has_ring and self._owned.space.first_free(self.subnet) is None

    @property
    def _has_containers(self) -> bool:
        return bool(self._owned.allocations.idents())

    @property
    def fair_share(self) -> int:
        return self.subnet.size // (len(self._peers.reachable) + 1)  # the peers, and this host

    @property
    def share(self) -> int:
        """How many addresses of the reserve this host should own now. It is never more than the fair share.

        unreachable hosts own   with containers   without containers
        nothing                 the fair share    half the fair share, or STARTER_SHARE if that is more
        up to SCARCE            the fair share    STARTER_SHARE
        more than SCARCE        SCARCE_SHARE      SCARCE_STARTER_SHARE
        """
        fair, owned_by_unreachable = self.fair_share, self._owned_by_unreachable
        if owned_by_unreachable > SCARCE * self.subnet.size:
            return min(fair, SCARCE_SHARE if self._has_containers else SCARCE_STARTER_SHARE)
        if self._has_containers:
            return fair
        starter = min(fair, STARTER_SHARE)
        # A standby host must be able to start a whole project after the others have failed.
        return starter if owned_by_unreachable else max(starter, fair // 2)

    @property
    def _owned_by_unreachable(self) -> int:
        """How many addresses of the subnet unreachable hosts own."""
        present = {self._owned.me, *self._peers.reachable}
        return sum(
            max(piece.clip(self.subnet).size, 0)
            for arc in self._owned.ring.arcs()
            if arc.entry.peer not in present
            for piece in arc.ranges
        )

    def _candidates(self, within: Range) -> list[Range]:
        """The ranges worth asking for: the end of each span with plenty of free space, which is used last."""
        candidates = []
        for span in self._owned.ring.free_spans(within, self._peers.reachable):
            if span.free >= MIN_SPARE:
                # The largest power of two within a quarter of the free addresses.
                limit = min(MAX_REQUEST, span.free // 4)
                size = 1 << (limit.bit_length() - 1)
                end = (span.range.end // size) * size  # aligned to that size
                candidates.append(Range(end - size, end))
        return candidates
