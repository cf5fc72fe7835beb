"""Finds neighbours with which gossip has stalled, whatever the cause, so that ``status`` can report them.

A *doubt* is a sign that gossip with a neighbour may be stuck. There are two kinds:

- The neighbour's digest (hash) of a gossip channel differs from ours, although that channel does not change
  here.
- The neighbour's link is new, and nothing has arrived after the first seconds. A new link begins with the
  complete state of all channels, which may be stuck in the connection.

Ordinary heartbeats and digests end most doubts. If a doubt remains, we request a heartbeat and the digests
from the neighbour. The neighbour is *stalled* once the doubt has lasted ``STALLED_AFTER`` seconds. A doubt
outlasts the link, because a stuck connection is replaced again and again.
"""

import math
from collections.abc import Callable

from tulle.mesh.links.connection import HEARTBEAT_SECONDS, Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.peername import PeerName

STALLED_AFTER = 60.0
_CHECK_INTERVAL = 5.0
"""Seconds between checks of the doubts. A reply, or the complete state on a new link, may take as long."""
_FIRST_REQUEST = HEARTBEAT_SECONDS + _CHECK_INTERVAL
"""Seconds from the start of a doubt to our first request. An ordinary heartbeat is due before then."""
_REQUEST_INTERVAL = 20.0  # seconds between further requests
_NEW_LINK = ""
"""Stands for the channel's name in the doubt about a new link."""


class Stalls:
    """Tracks the doubts. The callback ``request`` asks a neighbour for a heartbeat and its digests. Times are
    monotonic seconds."""

    def __init__(self, links: LinkTable, request: Callable[[Link], None]) -> None:
        self._links = links
        self._request = request
        self._doubts: dict[str, dict[PeerName, float]] = {}
        """When each doubt began, by channel and neighbour."""
        self._linked_at: dict[PeerName, float] = {}
        """When each doubted neighbour last had a link. Its doubts end ``STALLED_AFTER`` seconds later."""
        self._requested_at: dict[PeerName, float] = {}  # when ``request`` was last called on the latest link
        self._stalled: set[PeerName] = set()
        self.due = math.inf  # when to call ``tick``

    def neighbours(self) -> set[PeerName]:
        """The stalled neighbours that have a link."""
        return self._stalled & self._links.up.keys()

    def link_up(self, link: Link, now: float) -> None:
        """Begin the doubt about a new link, unless the neighbour runs Weave Net."""
        if link.peer is not None and link.peer in self._links.natives():
            self._requested_at.pop(link.peer, None)  # the new link gets a request of its own
            self.differs(_NEW_LINK, link.peer, now)

    def differs(self, channel: str, peer: PeerName, now: float) -> None:
        """Begin a doubt about this channel and neighbour, unless it has begun already."""
        self._doubts.setdefault(channel, {}).setdefault(peer, now)
        self._linked_at[peer] = now
        self.due = min(self.due, now + _CHECK_INTERVAL)

    def matches(self, channel: str, peer: PeerName) -> None:
        """End the doubt about this channel and neighbour."""
        self._doubts.get(channel, {}).pop(peer, None)

    def changed(self, channel: str) -> None:
        """End the doubts about a channel: while its state changes, digests differ although gossip works."""
        self._doubts.pop(channel, None)

    def tick(self, now: float) -> None:
        if now < self.due:
            return
        self._review_links(now)
        doubted_since = self._drop_expired_doubts(now)
        # Forget the neighbours that have no doubt left.
        self._linked_at = {peer: self._linked_at[peer] for peer in doubted_since}
        self._requested_at = {peer: at for peer, at in self._requested_at.items() if peer in doubted_since}
        overdue = {peer for peer, since in doubted_since.items() if now >= since + STALLED_AFTER}
        # A neighbour becomes stalled only after a request. It then stays stalled while its doubt lasts, even
        # if a new link has removed it from ``_requested_at``.
        were_asked = self._stalled | self._requested_at.keys()
        self._stalled = overdue & were_asked
        self._send_requests(doubted_since, now)
        self.due = now + _CHECK_INTERVAL if doubted_since else math.inf

    def _send_requests(self, doubted_since: dict[PeerName, float], now: float) -> None:
        for peer, since in doubted_since.items():
            link, requested_at = self._links.up.get(peer), self._requested_at.get(peer, -math.inf)
            if link is None or now < link.up_since + _CHECK_INTERVAL:  # the complete state may be under way
                continue
            if now >= max(since + _FIRST_REQUEST, requested_at + _REQUEST_INTERVAL):
                self._requested_at[peer] = now
                self._request(link)

    def _review_links(self, now: float) -> None:
        """Note which doubted neighbours have a link. Data after a link's first seconds ends its doubt."""
        for peer in self._linked_at:
            if (link := self._links.up.get(peer)) is not None:
                self._linked_at[peer] = now
                if link.last_heard >= link.up_since + _CHECK_INTERVAL:
                    self.matches(_NEW_LINK, peer)

    def _drop_expired_doubts(self, now: float) -> dict[PeerName, float]:
        """Drop the doubts about neighbours that have had no link for ``STALLED_AFTER`` seconds.

        Returns the beginning of each remaining neighbour's oldest doubt.
        """
        oldest: dict[PeerName, float] = {}
        for doubts in self._doubts.values():
            for peer, since in list(doubts.items()):
                if now >= self._linked_at[peer] + STALLED_AFTER:
                    del doubts[peer]
                else:
                    oldest[peer] = min(since, oldest.get(peer, since))
        return oldest
