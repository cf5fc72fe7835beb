"""Short ids: 12-bit numbers that identify peers in a VXLAN header.

Each peer chooses one at random. If two peers choose the same, it belongs to the peer with the lower peer ID,
and the other chooses again when it notices.
"""

from random import Random

from tulle.mesh.peername import PeerName

SHORT_IDS = 1 << 12
_RANDOM_TRIES = 10


def draw(rng: Random) -> int:
    return rng.randrange(SHORT_IDS)


class ShortIds:
    """Tracks which peers claim each short id, and which of them owns it."""

    def __init__(self) -> None:
        self._claims: dict[int, set[PeerName]] = {}
        self.owners: dict[int, PeerName] = {}
        """The owner of each short id."""

    def claim(self, name: PeerName, short_id: int) -> None:
        """Record that ``name`` uses this short id."""
        self._claims.setdefault(short_id, set()).add(name)
        self.owners[short_id] = min(self._claims[short_id])

    def release(self, name: PeerName, short_id: int) -> None:
        """Record that ``name`` no longer uses this short id."""
        claimants = self._claims[short_id]
        claimants.discard(name)
        if claimants:
            self.owners[short_id] = min(claimants)
        else:
            del self._claims[short_id], self.owners[short_id]

    def choose(self, rng: Random) -> int | None:
        """An unused short id; None if there is none."""
        for _ in range(_RANDOM_TRIES):
            candidate = draw(rng)
            if candidate not in self._claims:
                return candidate
        free = [short_id for short_id in range(SHORT_IDS) if short_id not in self._claims]
        return rng.choice(free) if free else None
