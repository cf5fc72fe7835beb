"""Repeats broadcasts in a partial mesh, where one slow or failed daemon would hide them from its subtree.

A moment after a broadcast has changed our state, the change goes as gossip to the neighbours that have no
link to its source. Changes are combined, so a neighbour gets at most one message per channel and interval.
"""

import math
from collections.abc import Callable, Hashable, Iterable

from tulle.mesh.channel import Keys
from tulle.mesh.links.connection import Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.peername import PeerName

DELAY_SECONDS = 0.5


class BackupCopies:
    """The keys to repeat, by neighbour and channel. Times are monotonic seconds."""

    def __init__(self, links: LinkTable, wake: Callable[[Link], None]) -> None:
        self._links = links
        self._wake = wake
        self._waiting: dict[tuple[PeerName, str], set[Hashable]] = {}
        self.due = math.inf

    def add(self, channel: str, keys: Keys, neighbours: Iterable[PeerName], now: float) -> None:
        for neighbour in neighbours:
            self._waiting.setdefault((neighbour, channel), set()).update(keys)
            self.due = min(self.due, now + DELAY_SECONDS)

    def tick(self, now: float) -> None:
        if now < self.due:
            return
        waiting, self._waiting, self.due = self._waiting, {}, math.inf
        for (neighbour, channel), keys in waiting.items():
            if (link := self._links.up.get(neighbour)) is not None:
                link.queue.add_gossip(channel, frozenset(keys))
                self._wake(link)
