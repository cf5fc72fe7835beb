"""Decides which copies of a broadcast are forwarded.

If all peers have the same topology, each receives exactly one copy. While a large cluster starts or
reconnects they do not, and copies arrive over many paths, also in loops. If all of them were forwarded, one
broadcast among a thousand peers could cause millions of messages per second. So only copies from one
neighbour are forwarded: the first that sent one.
"""

from collections.abc import Container

import msgspec

from tulle.mesh.peername import PeerName

HOLD_SECONDS = 1.0
"""How long copies from other neighbours may still arrive after the last one that was forwarded."""


class _Accepted(msgspec.Struct):
    neighbour: PeerName
    until: float


class DuplicateFilter:
    """The neighbour whose copies are forwarded, by source. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._accepted: dict[PeerName, _Accepted] = {}

    def accept(self, source: PeerName, sender: PeerName, neighbours: Container[PeerName], now: float) -> bool:
        """Whether to forward a copy from ``sender``; ``neighbours`` are the current ones."""
        accepted = self._accepted.get(source)
        if accepted is None or accepted.until <= now or accepted.neighbour not in neighbours:
            self._accepted = {
                other: accepted for other, accepted in self._accepted.items() if accepted.until > now
            }
            accepted = self._accepted[source] = _Accepted(sender, now)
        if accepted.neighbour != sender:
            return False
        accepted.until = now + HOLD_SECONDS
        return True
