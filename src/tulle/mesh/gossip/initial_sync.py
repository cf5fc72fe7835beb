"""Decides when a new neighbour receives the complete state of all channels.

When many hosts start concurrently, every peer has new neighbours, and most of the complete states would be
the same. So for a tulle peer, the state is delayed until no new neighbour has appeared for ``QUIET_SECONDS``,
but at most for ``MAX_DELAY_SECONDS``. By then we know the peer's other neighbours, and can leave out their
descriptions, which they send to it themselves. A Weave Net peer gets the state immediately.
"""

import math

from tulle.instant import Instant
from tulle.mesh.links.connection import Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.peername import PeerName

QUIET_SECONDS = 0.1
MAX_DELAY_SECONDS = 0.5


class InitialSync:
    """The links that still need complete states."""

    def __init__(self, links: LinkTable) -> None:
        self._links = links
        self._send_by: dict[PeerName, float] = {}  # the latest time for each waiting neighbour
        self._quiet_at = math.inf  # when all of them get the state, unless another neighbour appears

    def plan(self, link: Link, now: Instant) -> None:
        """Schedule the complete states for a new neighbour."""
        hello = link.hello
        assert hello is not None
        self._send_by[hello.name] = now.mono + (MAX_DELAY_SECONDS if hello.is_tulle else 0.0)
        self._quiet_at = now.mono + QUIET_SECONDS

    def cancel(self, peer: PeerName) -> None:
        self._send_by.pop(peer, None)

    def next_deadline(self) -> float:
        return min(self._quiet_at, *self._send_by.values()) if self._send_by else math.inf

    def due(self, now: Instant) -> list[Link]:
        """Remove and return the links that need complete states now."""
        names = [name for name, send_by in self._send_by.items() if now.mono >= min(send_by, self._quiet_at)]
        for name in names:
            self.cancel(name)
        return [self._links.up[name] for name in names]
