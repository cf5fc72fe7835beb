"""Reassembles the sleeve's units from the UDP datagrams that carry them.

A *unit* is what was encrypted as a whole (``datagram_format``), so it can only be decrypted when all its
datagrams have arrived.

The number and size of incomplete units are limited, because an attacker who sees a path's index could start
units without end. The oldest unit is dropped first.
"""

import msgspec

MAX_UNITS = 32
"""Limit for the incomplete units of one path."""

MAX_SIZE = 66_000
"""Limit for the bytes of a unit: a superframe with its headers and authentication tag."""

TIMEOUT = 1.0
"""Seconds within which all datagrams of a unit must arrive."""


class _Unit(msgspec.Struct):
    """``blocks`` has the received bodies by position; ``received`` has a bit for each received datagram."""

    started: float
    blocks: dict[int, bytes] = msgspec.field(default_factory=dict)
    received: int = 0
    size: int = 0


class Reassembly:
    """Units are identified by the header of their first datagram."""

    def __init__(self) -> None:
        self._units: dict[bytes, _Unit] = {}
        self.dropped = 0
        """The number of datagrams that had arrived for units that were dropped while still incomplete."""

    def __len__(self) -> int:
        return len(self._units)

    @property
    def size(self) -> int:
        """Bytes of all incomplete units."""
        return sum(unit.size for unit in self._units.values())

    def add(
        self, header: bytes, position: int, last: int, count: int, body: memoryview, now: float
    ) -> memoryview | None:
        """Add ``count`` datagrams of a unit, from ``position`` on. Returns the unit when it is complete.

        ``last`` is the unit's last position. Raises ValueError for a duplicate, or a unit that is too large.
        """
        unit = self._units.get(header)
        if unit is None:
            unit = self._begin(header, now)
        bits = ((1 << count) - 1) << position  # one bit for each of these positions
        if unit.size + len(body) > MAX_SIZE or unit.received & bits:
            raise ValueError("not a part of this unit")
        unit.blocks[position] = bytes(body)
        unit.size += len(body)
        unit.received |= bits
        all_bits = (1 << (last + 1)) - 1  # the positions 0 to ``last``
        if unit.received != all_bits:
            return None
        del self._units[header]
        return memoryview(bytearray().join([unit.blocks[at] for at in sorted(unit.blocks)]))

    def expire(self, now: float) -> None:
        """Drop units that were started too long ago."""
        for header in [header for header, unit in self._units.items() if now - unit.started > TIMEOUT]:
            self._drop(header)

    def _begin(self, header: bytes, now: float) -> _Unit:
        if len(self._units) >= MAX_UNITS:
            self._drop(next(iter(self._units)))
        unit = self._units[header] = _Unit(now)
        return unit

    def _drop(self, header: bytes) -> None:
        self.dropped += self._units.pop(header).received.bit_count()
