"""The graph of all connections, stored as bit sets.

Each peer has a bit, and its connections are an integer with the bits of its neighbours. A search in a full
mesh of hundreds of peers then takes only hundreds of integer operations.

Each peer has three such sets, each a subset of the set before it, and each with a counter of changes:

    set           the connections that                 counter
    listed        the peer reports, in any state       generation, which also counts added and removed peers
    _established  the peer reports as established      claims_generation
    mutual        both ends report as established      mutual_generation

Only the ``mutual`` connections carry container frames.
"""

from collections.abc import Iterable
from itertools import compress
from operator import ne

from tulle.mesh.peer_summary import PeerSummary
from tulle.mesh.peername import UNKNOWN_PEER, PeerName

_FEW = 12  # up to this many ones, ``bits`` extracts them one by one
_IN_BYTE = [tuple(bit for bit in range(8) if byte & (1 << bit)) for byte in range(256)]
"""The positions of the ones in each byte."""


def bits(mask: int) -> list[int]:
    """The positions of the ones in ``mask``, lowest first.

    A few bits are extracted one by one, many byte by byte, since each operation on the whole mask takes time
    in proportion to its length.
    """
    if mask.bit_count() > _FEW:
        octets = mask.to_bytes((mask.bit_length() + 7) // 8, "little")
        return [8 * index + bit for index, octet in enumerate(octets) for bit in _IN_BYTE[octet]]
    positions = []
    while mask:
        low = mask & -mask  # only the lowest one
        positions.append(low.bit_length() - 1)
        mask ^= low
    return positions


class Graph:
    """The connections of all peers. ``names``, ``listed`` and ``mutual`` are indexed by a peer's bit
    position.

    Users cache their results until a counter of changes increases. There are three counters, because most
    updates do not affect container frames.
    """

    def __init__(self) -> None:
        self.generation = 0
        self.claims_generation = 0
        self.mutual_generation = 0
        self.names: list[PeerName] = []
        self.listed: list[int] = []
        self.mutual: list[int] = []
        self._established: list[int] = []
        self._bit: dict[PeerName, int] = {}
        self._free_bits: list[int] = []

    def bit(self, name: PeerName) -> int | None:
        """The bit position of this peer; None if it is not in the graph."""
        return self._bit.get(name)

    def mask(self, names: Iterable[PeerName]) -> int:
        """The bit set of these peers."""
        mask = 0
        for name in names:
            mask |= 1 << self._bit[name]
        return mask

    def connections(self, name: PeerName) -> int:
        """The bit set of this peer's neighbours."""
        return self.listed[self._bit[name]]

    def mutual_neighbours(self, name: PeerName) -> set[PeerName]:
        """The peers whose connection to this peer carries frames; none if it is not in the graph."""
        bit = self._bit.get(name)
        return set() if bit is None else {self.names[other] for other in bits(self.mutual[bit])}

    def is_mutual(self, name: PeerName, other: PeerName) -> bool:
        """Whether a connection between these peers carries frames."""
        bit, other_bit = self._bit.get(name), self._bit.get(other)
        return bit is not None and other_bit is not None and bool((self.mutual[bit] >> other_bit) & 1)

    def is_contradicted(self, name: PeerName) -> bool:
        """Whether this peer reports a connection as established, and the other end does not."""
        bit = self._bit.get(name)
        return bit is not None and self._established[bit] != self.mutual[bit]

    def contradicted(self) -> list[PeerName]:
        """All peers for which ``is_contradicted`` is true."""
        return list(compress(self.names, map(ne, self._established, self.mutual, strict=True)))

    def has_lost_half(self, name: PeerName) -> bool:
        """Whether at least half of the connections that this peer reports as established are not mutual."""
        bit = self._bit[name]
        return self._established[bit].bit_count() >= 2 * self.mutual[bit].bit_count()

    def put(self, peer: PeerSummary) -> None:
        """Replace a peer's connections. Unknown neighbours are added."""
        own_bit = self._ensure_bit(peer.name)
        listed = established = 0
        for connection in peer.connections:
            mask = 1 << self._ensure_bit(connection.name)
            listed |= mask
            if connection.established:
                established |= mask
        others = ~(1 << own_bit)  # ignores a connection to itself
        self._set(own_bit, listed & others, established & others)

    def remove(self, names: Iterable[PeerName]) -> None:
        """Remove peers that no remaining peer lists."""
        removed = [self._bit[name] for name in names]
        for bit in removed:
            self._set(bit, 0, 0)
        for bit in removed:
            del self._bit[self.names[bit]]
            self.names[bit] = UNKNOWN_PEER
            self._free_bits.append(bit)
        self.generation += 1
        self.claims_generation += 1
        self.mutual_generation += 1

    def reach(self, start: PeerName) -> frozenset[PeerName]:
        """All peers that ``start`` can reach over connections of any state, including itself."""
        reached = frontier = 1 << self._bit[start]
        while frontier:
            found = 0
            for bit in bits(frontier):
                found |= self.listed[bit]
            frontier = found & ~reached
            reached |= frontier
        return frozenset(self.names[bit] for bit in bits(reached))

    def has_other_path(self, peer: PeerName, other: PeerName) -> bool:
        """Whether two peers can reach each other without their direct connection, over connections that both
        ends list.
        """
        start, goal = self._bit.get(peer), self._bit.get(other)
        if start is None or goal is None:
            return False
        reached = 1 << start
        frontier = [start]
        while frontier:
            here = frontier.pop()
            for bit in bits(self.listed[here] & ~reached):
                direct = here == start and bit == goal
                is_listed_back = (self.listed[bit] >> here) & 1
                if direct or not is_listed_back:
                    continue
                if bit == goal:
                    return True
                reached |= 1 << bit
                frontier.append(bit)
        return False

    def _ensure_bit(self, name: PeerName) -> int:
        bit = self._bit.get(name)
        if bit is not None:
            return bit
        self.generation += 1
        if self._free_bits:
            bit = self._free_bits.pop()
            self.names[bit] = name
        else:
            bit = len(self.names)
            self.names.append(name)
            for table in (self.listed, self.mutual, self._established):
                table.append(0)
        self._bit[name] = bit
        return bit

    def _set(self, own_bit: int, listed: int, established: int) -> None:
        """Replace the bit sets of one peer, and update ``mutual`` at both ends of each changed connection."""
        if listed != self.listed[own_bit]:
            self.generation += 1
        changed = established ^ self._established[own_bit]
        if changed:
            self.claims_generation += 1
        self.listed[own_bit] = listed
        self._established[own_bit] = established
        for other in bits(changed):
            other_end_agrees = (self._established[other] >> own_bit) & 1
            if not other_end_agrees:  # not mutual, neither before nor now
                continue
            self.mutual_generation += 1
            self.mutual[own_bit] ^= 1 << other
            self.mutual[other] ^= 1 << own_bit
