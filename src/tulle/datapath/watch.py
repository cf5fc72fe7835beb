"""The failure detector: finds out whether a host has failed, or only lacks its daemon.

It watches the hosts to which the mesh has no route, or only a route that may be stale. A host that only lacks
its daemon still forwards frames, and its kernel answers echoes. A host that stops answering has failed: DNS,
published ports and gateways then fail over to other hosts.

An echo goes directly to a former neighbour, and over relays to any other host. Hosts with a working route get
no echoes from here, so an idle cluster has no additional traffic.

Failure is decided by the number of unanswered echoes from several ticks, and not by time. So a daemon that
was stalled raises no false alarm. Each echo counts as missed from the moment it is sent, until any reply
resets the count.

This host is *cut off* if it reaches no relay: the mesh has no routes, and no former neighbour answers. It
then watches the whole cluster, and counts the echoes over relays as missed without sending them. When a relay
is back, those counts restart, because routes must converge.
"""

import math
from collections.abc import Mapping, Set

import msgspec

from tulle.datapath.due_times import DueTimes
from tulle.datapath.tables import ShortId
from tulle.datapath.transport import TIMER_SLACK, Answered, Unanswered

INTERVAL = 1.0
"""Seconds between echoes to a host that answers."""
RETRY = 0.1
"""Seconds between echoes while a reply is missing."""
FAILED_INTERVAL = 2.0
"""Seconds between echoes to a host that has failed."""
MAX_FAILED_ECHOES = 5.0
"""Echoes per second to all failed hosts together."""
FAILED_AFTER = 13
"""Unanswered echoes in a row after which a host has failed. Sending them takes more than a second, so a
shorter interruption is not taken for a failure."""
SUSPECT_FAILED_AFTER = 6
"""The lower limit for a *suspect*: a host whose transports have just missed their own probes for more than
half a second. Those probes and these echoes together outlast an interruption of one second by a round trip.
"""
MAX_CATCH_UP = 3
"""How many overdue echoes a suspect gets together if this daemon is late. Otherwise each of them would wait
for a busy CPU again."""
REPORT_INTERVAL = 2.0
"""Seconds between reports that a host still answers. Each report wakes all parts of the node."""


class _Target(msgspec.Struct):
    """A watched host. ``limit``: the number of ``missed`` echoes at which it has failed."""

    over_relays: bool
    limit: int
    missed: int = 0
    failed: bool = False
    probed_at: float = -math.inf
    reported_at: float = -math.inf  # the time of the last ``Answered`` event

    @property
    def can_relay(self) -> bool:
        """Whether this is a neighbour whose kernel answers."""
        has_answered = self.reported_at > -math.inf
        return not self.over_relays and not self.failed and has_answered

    def echoes_due(self, now: float) -> int:
        """How many echoes to send now: one, or for a suspect all that are overdue.

        No echo is sent before its scheduled time, so the echoes still outlast a short interruption.
        """
        is_suspect = self.limit == SUSPECT_FAILED_AFTER
        if not is_suspect or not self.missed:
            return 1
        overdue = int((now - self.probed_at) / RETRY)
        return max(1, min(overdue, MAX_CATCH_UP, self.limit - self.missed))


class FailureDetector:
    """Decides when each host gets an echo, and what its replies mean. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._targets: dict[ShortId, _Target] = {}
        self._due = DueTimes[ShortId]()
        self._was_cut_off = False  # when echoes were last due
        self.has_routes = True
        """Whether the mesh has a route to any host. The VXLAN transport sets it with the targets."""
        self._events: list[Answered | Unanswered] = []

    def set_targets(self, targets: Mapping[ShortId, bool], suspects: Set[ShortId], now: float) -> None:
        """Watch exactly these hosts. The value is True if echoes must go over relays.

        ``suspects`` have just missed the probes of their transports, so they fail after fewer echoes.
        """
        for short_id in self._targets.keys() - targets.keys():
            del self._targets[short_id]
            self._due.drop(short_id)
        if not targets:  # no count is left that would have to restart
            self._was_cut_off = False
        for short_id, over_relays in targets.items():
            if short_id in self._targets:
                self._targets[short_id].over_relays = over_relays
            else:
                limit = SUSPECT_FAILED_AFTER if short_id in suspects else FAILED_AFTER
                self._targets[short_id] = _Target(over_relays, limit)
                self._due.plan(short_id, now)

    def due_echoes(self, now: float) -> list[tuple[ShortId, bool]]:
        """The echoes to send now: each host's short id, and whether the echo goes over relays.

        This also reports the hosts that have reached their limit of missed echoes.
        """
        due = self._due.take(now + TIMER_SLACK)
        if not due:
            return []
        has_relay = self.has_routes or any(target.can_relay for target in self._targets.values())
        if has_relay and self._was_cut_off:
            self._restart_counts_over_relays()
        self._was_cut_off = not has_relay
        failed_interval = max(FAILED_INTERVAL, len(self._targets) / MAX_FAILED_ECHOES)
        echoes = []
        for short_id in due:
            target = self._targets[short_id]
            # Check before sending, so that the last echo has had its time for a reply.
            if target.missed >= target.limit and not target.failed:
                target.failed = True
                self._events.append(Unanswered(short_id))
            count = target.echoes_due(now)
            target.missed += count
            target.probed_at = now
            self._due.plan(short_id, now + (failed_interval if target.failed else RETRY))
            if has_relay or not target.over_relays:
                echoes += count * [(short_id, target.over_relays)]
        return echoes

    def _restart_counts_over_relays(self) -> None:
        for target in self._targets.values():
            if target.over_relays:
                target.missed, target.limit = 0, FAILED_AFTER

    def answered(self, short_id: ShortId, now: float) -> None:
        """The reply to any echo has arrived."""
        target = self._targets.get(short_id)
        if target is None:
            return
        is_report_due = now + TIMER_SLACK >= target.reported_at + REPORT_INTERVAL
        if target.failed or is_report_due:
            target.reported_at = now
            self._events.append(Answered(short_id))
        target.missed, target.limit, target.failed = 0, FAILED_AFTER, False
        self._due.plan(short_id, target.probed_at + INTERVAL)

    def next_deadline(self) -> float:
        return self._due.first()

    def collect(self) -> list[Answered | Unanswered]:
        events, self._events = self._events, []
        return events
