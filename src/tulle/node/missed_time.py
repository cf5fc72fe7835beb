"""Tracks since when each other host has been unreachable.

Such a host misses the announcements of container addresses that move meanwhile. When it returns, the node
reports that time in the event ``HostsBack``, and the daemon announces the addresses again that have moved
since.
"""

from collections.abc import Set

import msgspec

from tulle.mesh.outages import SILENCE
from tulle.mesh.peername import PeerName

_MAX_PEERS = 4096


class MissedTime(msgspec.Struct):
    """Records when contact with each peer was lost, and returns that time when the peer is back.

    Contact is lost in two ways: gossip no longer reaches a peer (``update``), or the tunnel to a neighbour
    stops (``frames_lost``, ``frames_pass``). Either may have begun up to ``SILENCE`` seconds before it was
    detected, so the time is dated back by that much. Times are monotonic.
    """

    started_at: float | None
    """This daemon's start time; None once a peer was reached. The first peer may know this host from an
    earlier run, so that peer counts as unreachable since this time.
    """
    _reachable: Set[PeerName] = frozenset()
    _unreachable_since: dict[PeerName, float] = msgspec.field(default_factory=dict)
    _without_frames: dict[PeerName, float] = msgspec.field(default_factory=dict)

    def frames_pass(self, peer: PeerName) -> float | None:
        """Frames pass to a neighbour. Returns since when it may have missed frames, or None."""
        return self._without_frames.pop(peer, None)

    def frames_lost(self, peer: PeerName, now: float) -> None:
        """No frames pass to a neighbour; its daemon may only have been suspended for a moment."""
        if len(self._without_frames) < _MAX_PEERS:
            self._without_frames.setdefault(peer, now - SILENCE)

    def forget(self, peer: PeerName) -> None:
        """This peer was removed from the cluster."""
        self._unreachable_since.pop(peer, None)
        self._without_frames.pop(peer, None)

    def last_reached(self) -> dict[PeerName, float]:
        """When each peer that cannot be reached now was reached last, as far as known."""
        return {peer: since + SILENCE for peer, since in self._unreachable_since.items()}

    def update(self, reachable: Set[PeerName], now: float) -> float | None:
        """Set the reachable peers.

        Returns the earliest time since which a returning peer was unreachable; None if no peer has returned.
        """
        back, gone = reachable - self._reachable, self._reachable - reachable
        self._reachable = reachable
        since = [left for peer in back if (left := self._unreachable_since.pop(peer, None)) is not None]
        if back and self.started_at is not None:
            since.append(self.started_at)
            self.started_at = None
        if len(self._unreachable_since) + len(gone) <= _MAX_PEERS:
            self._unreachable_since |= dict.fromkeys(gone, now - SILENCE)
        return min(since, default=None)
