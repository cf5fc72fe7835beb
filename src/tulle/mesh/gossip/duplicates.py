"""Decides which copies of a broadcast are forwarded.

If all peers have the same topology, each receives exactly one copy. While a large cluster starts or
reconnects, the topologies differ, so copies arrive over many paths, and even in loops. If all of them were
forwarded, one broadcast among a thousand peers could cause millions of messages per second. So for each
source, only the copies from one neighbour are forwarded: the neighbour that delivered the first copy.
"""

from collections.abc import Container

import msgspec

from tulle.mesh.peername import PeerName

HOLD_SECONDS = 1.0
"""After the last forwarded copy, copies from other neighbours are not forwarded for this long: they may only
be slower copies of the same broadcast."""


class _Accepted(msgspec.Struct):
    """The neighbour from which a source's broadcasts are forwarded, and when that choice expires."""

    neighbour: PeerName
    until: float


class DuplicateFilter:
    """Remembers for each source the neighbour whose copies are forwarded. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._accepted: dict[PeerName, _Accepted] = {}

    def accept(self, source: PeerName, sender: PeerName, neighbours: Container[PeerName], now: float) -> bool:
        """Whether to forward a broadcast of ``source`` that has arrived from the neighbour ``sender``.

        ``neighbours`` are the current neighbours. If the accepted neighbour is gone, ``sender`` takes its
        place.
        """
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
