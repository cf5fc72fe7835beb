"""Sends a second copy of recent gossip changes to some neighbours, in case a failed connection or a slow
daemon has kept the broadcast from them.

A broadcast follows one tree, and the failure of an idle link stays unnoticed for many seconds. So
``GossipRouter`` repeats changes as gossip in two cases:

- A broadcast has changed our state. A moment later, the change goes to some neighbours (``add``).
- A neighbour has a new link, which may replace a failed one. It gets all recent changes (``repeat_recent``).

Changes are combined, so a neighbour gets at most one message per channel in each ``DELAY_SECONDS``. What
these copies miss arrives later, because neighbours periodically compare digests of their states.
"""

import math
from collections.abc import Callable, Hashable, Iterable, Set

from tulle.mesh.channel import Keys
from tulle.mesh.links.connection import Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.peername import PeerName

DELAY_SECONDS = 0.5
RECENT_SECONDS = 5.0
"""A change is recent for at least this long: long enough for a failed link to be replaced."""
MAX_RECENT_KEYS = 32
"""How many changed keys are remembered for each channel and period."""
COPIES = 2  # see ``backup_recipients``


def backup_recipients(
    me: PeerName, neighbours: Set[PeerName], linked_to_source: Set[PeerName]
) -> set[PeerName]:
    """The neighbours that get a backup copy of a broadcast.

    Every neighbour without a link to the broadcast's source gets one. Of the neighbours with such a link,
    only the ``COPIES`` that follow ``me`` in the order of peer IDs do. Otherwise, in a full mesh, every host
    would send a copy to every other host.
    """
    # First the IDs above ours, then the order wraps around to the lowest ID.
    in_turn = sorted(neighbours & linked_to_source, key=lambda peer: (peer < me, peer))
    return {*(neighbours - linked_to_source), *in_turn[:COPIES]}


class BackupCopies:
    """Holds the copies until they are due. ``wake`` makes a link send its queue. Times are monotonic
    seconds."""

    def __init__(self, links: LinkTable, wake: Callable[[Link], None]) -> None:
        self._links = links
        self._wake = wake
        # The keys to copy at ``due``, by neighbour and channel.
        self._waiting: dict[tuple[PeerName, str], set[Hashable]] = {}
        self.due = math.inf
        self._recent: dict[str, Keys] = {}
        self._earlier: dict[str, Keys] = {}
        """The changed keys by channel: ``_recent`` in this period of ``RECENT_SECONDS``, ``_earlier`` in the
        period before."""
        self._aged_at = -math.inf  # when the current period began

    def add(self, channel: str, keys: Keys, neighbours: Iterable[PeerName], now: float) -> None:
        """Schedule a copy of these records for these neighbours."""
        for neighbour in neighbours:
            self._waiting.setdefault((neighbour, channel), set()).update(keys)
            self.due = min(self.due, now + DELAY_SECONDS)

    def note_change(self, channel: str, keys: Keys) -> None:
        """Remember a change for ``repeat_recent``, unless it would exceed ``MAX_RECENT_KEYS``."""
        recent = self._recent.get(channel, frozenset())
        if keys and len(recent) + len(keys) <= MAX_RECENT_KEYS:
            self._recent[channel] = recent | keys

    def repeat_recent(self, neighbour: PeerName, now: float) -> None:
        """Schedule a copy of the recent changes for a neighbour with a new link."""
        for channel, keys in (*self._earlier.items(), *self._recent.items()):
            self.add(channel, keys, (neighbour,), now)

    def tick(self, now: float) -> None:
        if now >= self._aged_at + RECENT_SECONDS:
            self._earlier, self._recent, self._aged_at = self._recent, {}, now
        if now < self.due:
            return
        waiting, self._waiting, self.due = self._waiting, {}, math.inf
        for (neighbour, channel), keys in waiting.items():
            if (link := self._links.up.get(neighbour)) is not None:
                link.queue.add_gossip(channel, frozenset(keys))
                self._wake(link)
