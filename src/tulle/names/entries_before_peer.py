"""Keeps DNS records that arrive before the topology contains their peer.

Only entries of peers in the topology are accepted, because nothing would ever remove the others. But a new
peer sends its names immediately, and the topology may arrive a second later. So its entries wait for a while.

Neighbours also gossip the names of a host that runs without a daemon, and so never appears in the topology.
If that host's kernel replies to an echo, the nameserver uses the waiting entries as that host's last known
names (``take_report``). But if this host already resolves names of that host, those may be newer than the
neighbours' entries. So it uses only *reports*: entries that arrived while no names of that host resolved.
"""

import math
from collections.abc import Container

from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.names.entry import Entry, Key

MAX_WAIT = 60.0
"""Seconds that entries wait: two rounds of periodic gossip."""

CHECK_INTERVAL = 0.5
"""Seconds between checks of the topology while entries wait."""

MAX_ENTRIES = 8192
"""Limit of waiting entries; more are ignored."""


class EntriesBeforePeer:
    """The waiting entries. A host's entries are dropped together, ``MAX_WAIT`` after the first arrived."""

    def __init__(self) -> None:
        # All three are by origin, the host that has registered the entries.
        self._waiting: dict[PeerName, dict[Key, Entry]] = {}
        self._until: dict[PeerName, float] = {}  # when its entries are dropped
        self._reported: dict[PeerName, bool] = {}  # whether its last entry was a report
        self._count = 0  # all waiting entries
        self._next_check = math.inf

    def add(self, entry: Entry, now: Instant, is_report: bool = True) -> None:
        """Let an entry wait. A newer entry replaces an older entry with the same key."""
        if self._count >= MAX_ENTRIES:
            return
        origin = entry.key.origin
        self._until.setdefault(origin, now.mono + MAX_WAIT)
        self._reported[origin] = is_report
        held = self._waiting.setdefault(origin, {})
        is_new = entry.key not in held
        if is_new:
            self._count += 1
        if is_new or entry.replaces(held[entry.key]):
            held[entry.key] = entry
        self._next_check = min(self._next_check, now.mono + CHECK_INTERVAL)

    def take(self, known: Container[PeerName], now: Instant) -> list[Entry]:
        """Remove and return the entries whose origin is known now. Drop entries that waited too long."""
        if now.mono < self._next_check:
            return []
        ready: list[Entry] = []
        for origin in list(self._waiting):
            arrived = origin in known
            if arrived or self._until[origin] <= now.mono:
                entries = self.take_from(origin)
                ready += entries if arrived else ()
        self._next_check = now.mono + CHECK_INTERVAL if self._waiting else math.inf
        return ready

    def take_from(self, origin: PeerName) -> list[Entry]:
        """Remove and return the waiting entries of this origin."""
        entries = [*self._waiting.pop(origin, {}).values()]
        self._until.pop(origin, None)
        self._reported.pop(origin, None)
        self._count -= len(entries)
        return entries

    def take_report(self, origin: PeerName) -> list[Entry]:
        """Like ``take_from``, but only if the origin's last entry was a report."""
        return self.take_from(origin) if self._reported.get(origin) else []

    def next_deadline(self) -> float:
        """When to call ``take`` next, on the monotonic clock."""
        return self._next_check
