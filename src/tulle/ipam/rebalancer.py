"""Keeps this host's share of the reserve from dwindling as hosts are replaced.

Each new host takes addresses from the other hosts, and a host that leaves gives all of its addresses to one
host. Over time, the reserve becomes unevenly distributed.

The *fair share* is the size of the reserve divided by the number of reachable hosts. This host should own its
``Prefetch.share``: the fair share, or less if it has no containers or if unreachable hosts own much of the
reserve. If it has less than half of that free, it asks a host that has more than a fair share. The giver
keeps at least half of its addresses, so it never has to ask for them back.
"""

import math
from random import Random

from tulle.instant import Instant
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.prefetch import Prefetch
from tulle.ipam.space_requests import SpaceRequests
from tulle.mesh.peername import PeerName

CHECK_DELAY = 30.0
"""Seconds from a change of the ring or of the reachable peers until the share is checked. A longer delay
combines more changes into one check, but corrects the share later."""

REQUEST_DELAY, URGENT_REQUEST_DELAY = 1800.0, 2.0
"""The longest random delay from the check to the request, in seconds; see ``URGENT`` for the second.
``Prefetch.max_delay``, which grows with the cluster, is added. Without the delay, concurrent requests would
split one range into tiny parts.
"""

SMALL_CLUSTER = 16
"""Above this many hosts, ``REQUEST_DELAY`` grows with the square of their number. That keeps the load of an
idle cluster constant, although more hosts ask, and each transfer sends a longer ring to every host.
"""

URGENT = 1 / 8
"""With less than this fraction of its share, a host may have no address on a small network. It then uses
``URGENT_REQUEST_DELAY``.
"""


class Rebalancer:
    """Checks this host's share after the ring or the peers have changed, and asks for more after a delay.

    ``reserve`` is the ``Prefetch`` that obtains a host's first addresses of the reserve. It also computes the
    share, and sends the requests.
    """

    def __init__(
        self, owned: OwnedRanges, space_requests: SpaceRequests, reserve: Prefetch, rng: Random
    ) -> None:
        self._owned, self._space_requests, self._reserve, self._rng = owned, space_requests, reserve, rng
        self._peers = space_requests.peers
        self._ring, self._reachable = owned.ring, frozenset[PeerName]()
        self._check_at = self._request_at = math.inf
        self._retry_delay = CHECK_DELAY
        """Seconds from a request to the next check. A lost request would cause no check by itself."""

    @property
    def due(self) -> float:
        """When ``tick`` has something to do."""
        return min(self._check_at, self._request_at)

    @property
    def _request_delay(self) -> float:
        hosts = len(self._peers.reachable) + 1
        return REQUEST_DELAY * max(1.0, hosts / SMALL_CLUSTER) ** 2

    def update(self, now: Instant) -> None:
        """Schedule a check if the ring or the reachable peers have changed."""
        ring, reachable = self._owned.ring, self._peers.reachable
        if ring is not self._ring or reachable is not self._reachable:
            self._ring, self._reachable = ring, reachable
            self._check_at = min(self._check_at, now.mono + CHECK_DELAY)
            self._retry_delay = CHECK_DELAY

    def tick(self, now: Instant) -> None:
        """Check the share. If it is too small, schedule a request, or send the request that is due."""
        if now.mono < self.due:
            return
        self._check_at = math.inf
        free, share = self._owned.space.free_in(self._reserve.subnet), self._reserve.share
        if free <= 0 or free >= share // 2:  # without any address, the ``Prefetch`` asks by itself
            self._request_at = math.inf
        elif now.mono >= self._request_at:
            self._request_at = math.inf
            if self._reserve.request_share(now, min_free=self._reserve.fair_share + 1):
                self._check_at = now.mono + self._retry_delay
                self._retry_delay = min(2 * self._retry_delay, REQUEST_DELAY)
        else:  # schedule the request
            delay = URGENT_REQUEST_DELAY if free < URGENT * share else self._request_delay
            delay = (delay + self._reserve.max_delay) * self._rng.uniform(0.25, 1)
            self._request_at = min(self._request_at, now.mono + delay)
