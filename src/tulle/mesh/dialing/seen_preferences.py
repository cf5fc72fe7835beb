"""Remembers the highest address preference that any of this host's connections has had.

Of two connections to one peer, the one whose address has the higher *preference* is kept. A newly configured
address must win, so it gets a number above all earlier ones, like a logical clock. The highest number is
stored on disk, because it is also needed after a restart, while the links are down.
"""

from collections.abc import Callable

from tulle.mesh.peername import PeerName


class SeenPreferences:
    def __init__(self) -> None:
        self.highest = 0
        self.by_peer: dict[PeerName, int] = {}
        """The highest preference of each peer's connections since this daemon started."""
        self._save: Callable[[int], None] = lambda _: None

    def restore(self, highest: int, save: Callable[[int], None]) -> None:
        """Continue from the previous run's ``highest``, and ``save`` each higher value."""
        self._save = save
        if self.highest > highest:
            save(self.highest)
        self.highest = max(self.highest, highest)

    def note(self, peer: PeerName, preference: int) -> None:
        """A link to this peer has come up with this preference."""
        self.by_peer[peer] = max(preference, self.by_peer.get(peer, 0))
        if preference > self.highest:
            self.highest = preference
            self._save(preference)
