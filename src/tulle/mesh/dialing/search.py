"""Decides when to dial *lost* hosts, which frames do not reach. A partition must heal quickly, but a failed
host must not be flooded with connection attempts.

A lost host may have failed. But it may also be alive, and only the links to it passed through the other side
of a partition. So the search has two phases:

1. A *sweep* dials each lost host once within seconds, nearest first.
2. After that, all lost hosts take turns at a small bounded rate, for ever.

The sweep starts after a delay, which is shorter on the smaller side of a partition. Otherwise the whole
cluster would dial each daemon that restarts. A host behind NAT hardly waits, because the other side cannot
dial it.

*Fallback* dials take turns in phase 2 as well. They go to hosts that are not lost, if this host has too few
working links, or has no route to such a host. The links that ``link_plan`` asks for are dialled without this
module.
"""

import math
from collections.abc import Callable, Sequence, Set
from functools import lru_cache
from ipaddress import ip_address
from random import Random

from tulle.mesh.dialing.target import DialTarget
from tulle.mesh.links.table import LinkTable
from tulle.mesh.load import Load
from tulle.mesh.outages import ABSENCE
from tulle.mesh.peer_addresses import without_zone
from tulle.mesh.peername import PeerName
from tulle.mesh.token_bucket import TokenBucket

SWEEP_BURST, SWEEP_PER_SECOND = 10, 80
"""The rate limit of a sweep's dials. A faster sweep heals a partition sooner, but opens needless links."""
MIN_RETRY_INTERVAL, RETRY_INTERVAL = 0.4, 2.0
"""The range of seconds between two dials outside of a sweep, to all hosts together."""
RETRY_ROUND = 40.0
"""Seconds in which each lost host gets one turn, as far as the range of intervals above allows."""
FALLBACK_DELAY = 10.0
"""Minimum seconds before the first fallback dial: the planned links go first, and usually suffice."""
MAX_NEW_LINKS, NEW_LINK_SECONDS = 3, 1.0
"""The sweep pauses while ``MAX_NEW_LINKS`` links are younger than ``NEW_LINK_SECONDS``. One link usually
brings the routes to all lost hosts."""

_START_DELAY = 1.0
"""Seconds until a host that was not reached before counts as lost. The planned links may still reach it."""
_DELAY_PER_RATIO, _MAX_DELAY, _MAX_JITTER = 0.25, 2.0, 18.0
"""A sweep waits 0.25 s times the ratio of reached to lost hosts, and a random jitter of up to the same time:
with 39 other hosts reached and 10 lost, 1 to 2 s. Higher values spare a restarting daemon more dials, but
heal a partition later if only the larger side can dial."""
_MAX_JITTER_BEHIND_NAT = 0.5  # replaces ``_MAX_JITTER`` if NAT keeps a lost host from dialling us
_HEAD_START = 240.0
"""Seconds by which a promising address, or a recently lost host, overtakes the others when they take turns. A
longer head start finds those hosts sooner, and all others later."""


class Search:
    """Paces the sweep and the turns. The connector passes the candidate targets to ``choose``, and dials the
    targets that it returns. Times are monotonic seconds."""

    def __init__(self, links: LinkTable, load: Load, rng: Random) -> None:
        self._links = links
        self._rng = rng
        self._load = load
        self.own_ips: Set[str] = frozenset()
        self.is_behind_nat = False
        """Whether NAT keeps a lost host from dialling this host."""
        self._lost_at: dict[PeerName | None, float] = {}
        """Since when each host is lost. The time can be in the future: see ``update``. None is never a key;
        the type only allows the lookup of a target whose peer is unknown."""
        self._last_loss = -math.inf  # the latest of these times
        self._reached: Set[PeerName] = frozenset()  # at the last ``update``
        self._jitter = 0.0  # from 0 to 1; drawn again when the first host is lost
        self._sweep_delay = 0.0  # seconds from the loss of a host to its sweep
        self._sweep_limit = TokenBucket(SWEEP_BURST, SWEEP_PER_SECOND)
        self._retry_at = -math.inf  # the earliest time of the next dial outside of a sweep
        self._fallback_at = math.inf  # the earliest time of the first fallback dial

    def update(self, lost: Set[PeerName], reached: Set[PeerName], needs_fallbacks: bool, now: float) -> None:
        """Set the lost and the reached hosts, and compute the delay of the sweep from their ratio."""
        if lost and not self._lost_at:
            self._jitter = self._rng.random()
        # A host that was never reached is lost only after the news of its links has had time to cross the
        # cluster. Otherwise all hosts would dial each new host.
        overdue_at = now + _START_DELAY + self._load.extra_exchange_timeout
        self._lost_at = {
            host: self._lost_at.get(host, now if host in self._reached else overdue_at) for host in lost
        }
        self._reached = reached
        self._last_loss = max(self._lost_at.values(), default=-math.inf)
        delay = _DELAY_PER_RATIO * (len(reached) + 1) / max(len(lost), 1)
        max_jitter = _MAX_JITTER_BEHIND_NAT if self.is_behind_nat else _MAX_JITTER
        self._sweep_delay = min(delay, _MAX_DELAY) + self._jitter * min(delay, max_jitter)
        if not needs_fallbacks:
            self._fallback_at = math.inf
        elif self._fallback_at == math.inf:
            self._fallback_at = now + FALLBACK_DELAY * (1 + self._rng.random())

    def restart_delay(self, returned: Set[PeerName]) -> None:
        """Start the sweep's delay again for hosts that are back in the topology. Call ``update`` next.

        These hosts are still lost until frames pass, which usually follows soon. Without a new delay, every
        host that hears of their return would dial them meanwhile.
        """
        for host in returned:
            self._lost_at.pop(host, None)

    def next_deadline(self, targets: Sequence[DialTarget], now: float) -> float:
        """When ``choose`` returns one of these targets."""
        # The sweep continues after its pause, once the rate limit allows a whole burst.
        sweep_at = max(self.paused_until(), self._sweep_limit.ready_at(now, SWEEP_BURST))
        return min((self._due(target, sweep_at) for target in targets), default=math.inf)

    def choose(
        self,
        targets: Sequence[DialTarget],
        near: Set[PeerName],
        is_promising: Callable[[DialTarget], bool],
        now: float,
    ) -> list[DialTarget]:
        """The targets to dial now: a burst of the sweep, and at most one target whose turn has come.

        The sweep begins with the ``near`` hosts: the hosts of our site, and the hosts with recent traffic.
        ``is_promising`` tells whether a dial to a target is likely to succeed.
        """
        paused_until = self.paused_until()
        due = [target for target in targets if self._due(target, paused_until) <= now]
        self._rng.shuffle(due)  # breaks ties at random
        unswept = sorted(
            filter(self._is_unswept, due),
            key=lambda target: (target.peer not in near, not is_promising(target), self._distance(target)),
        )
        chosen = [target for target in unswept[:SWEEP_BURST] if self._sweep_limit.take(now)]
        retries = [target for target in due if not self._is_unswept(target)]
        if retries:  # phase 2: one of them gets its turn
            chosen.append(min(retries, key=lambda target: self._turn(target, is_promising(target))))
            interval = RETRY_ROUND / max(len(self._lost_at), 1)
            self._retry_at = now + min(max(interval, MIN_RETRY_INTERVAL), RETRY_INTERVAL)
        return chosen

    def paused_until(self) -> float:
        """Until when the sweep waits, because links that were just opened may bring routes to the lost hosts.

        Unauthenticated inbound connections are ignored, so that they cannot stop the search.
        """
        opened = sorted(link.opened for link in self._links.all.values() if link.outbound or link.is_up)
        if len(opened) < MAX_NEW_LINKS:
            return -math.inf
        return opened[-MAX_NEW_LINKS] + NEW_LINK_SECONDS + self._load.extra_timeout

    def _turn(self, target: DialTarget, is_promising: bool) -> float:
        """The sort key for retries outside of a sweep: the lowest value goes first.

        The key is the end of the target's own backoff (``due``), minus any head start. A host that was lost
        long before the others, by more than a reboot takes (``ABSENCE``), is probably gone for good. It is
        moved back, so that it does not delay the healing of a later partition.
        """
        head_start = _HEAD_START if is_promising else 0.0
        was_lost_long_before_others = self._lost_at.get(target.peer, math.inf) < self._last_loss - ABSENCE
        if was_lost_long_before_others:
            head_start -= _HEAD_START
        return target.due - head_start

    def _is_unswept(self, target: DialTarget) -> bool:
        """Whether the target's host is lost, and this address was not dialled since the loss."""
        return target.last_attempt < self._lost_at.get(target.peer, -math.inf)

    def _due(self, target: DialTarget, sweep_at: float) -> float:
        """When this target may be dialled. ``sweep_at``: the earliest time for the sweep's next dial."""
        if self._is_unswept(target):
            return max(sweep_at, self._lost_at[target.peer] + self._sweep_delay + self._load.extra_timeout)
        # Phase 2. A dial to a host that is not lost is a fallback dial.
        turn = self._retry_at if target.peer in self._lost_at else max(self._retry_at, self._fallback_at)
        return max(target.due, turn + self._load.extra_timeout)

    def _distance(self, target: DialTarget) -> int:
        """How far the target is from our addresses: the host bits of the smallest subnet that contains
        both."""
        theirs = _number(target.address[0])
        return min(((theirs ^ _number(own)).bit_length() for own in self.own_ips), default=0)


@lru_cache(maxsize=1 << 14)
def _number(ip: str) -> int:
    return int(ip_address(without_zone(ip)))
