"""Warns about peers whose clocks differ."""

from collections.abc import Iterable

from tulle.events import Log
from tulle.mesh.peername import PeerName, format_name

TOLERATED_SKEW = 900
"""Seconds by which clocks may differ before peers running Weave Net disconnect."""


class ClockSkew:
    def __init__(self) -> None:
        self._skewed: set[PeerName] = set()  # the peers about which a warning was logged

    def compare(self, sender: PeerName, skew: float) -> list[Log]:
        """A warning if the sender's clock has become too far off; otherwise an empty list.

        ``skew`` is the number of seconds by which that clock is ahead of ours.
        """
        if abs(skew) <= TOLERATED_SKEW:
            self._skewed.discard(sender)
        elif sender not in self._skewed:
            self._skewed.add(sender)
            return [Log("warning", _text(sender, skew))]
        return []

    def forget(self, peers: Iterable[PeerName]) -> None:
        """These peers are gone."""
        self._skewed.difference_update(peers)


def _text(sender: PeerName, skew: float) -> str:
    return (
        f"the clock of peer {format_name(sender)} differs from ours by {abs(skew) / 60:.0f} minutes; Weave"
        " Net peers disconnect at 15: set the clocks"
    )
