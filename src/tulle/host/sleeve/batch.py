"""Splits sleeve datagrams that the kernel received as one batch (UDP GRO) into units.

The bodies of a unit's datagrams belong together, but a header precedes each of them. So the kernel is told to
write headers and bodies into two separate buffers, for datagrams of the same size as the last ones. If the
new ones have another size, they are copied apart here.

    in one piece:  | H0 | body 0 | H1 | body 1 | H2 | body 2 |      datagram n begins at n * stride
    apart:         | H0 | H1 | H2 |                                 header n at n * HEADER.size
                   | body 0 | body 1 | body 2 |                     body n at n * (stride - HEADER.size)

The *stride* is the size of each datagram of a batch, except the last. Each header has the index of its path,
and the datagram's position in its unit. A *room* is the scatter list (iovecs) into which the kernel writes.
"""

from typing import NamedTuple

from tulle.host.sleeve.buffers import Layout
from tulle.host.sleeve.datagram_format import HEADER, INDEX, POSITION, continues
from tulle.host.sockets.msghdr import Vectors, room

_BUFFER_SIZE = 1 << 16
_MAX_CACHED_ROOMS = 8
_MIN_STRIDE = 256
"""Smallest size of datagrams for which such buffers are prepared; superframes come in larger ones."""

_MAX_DATAGRAMS = _BUFFER_SIZE // (_MIN_STRIDE - HEADER.size) + 1

NO_INDEX = -1


class Unit(NamedTuple):
    """A complete unit, received in ``number`` datagrams: header fields, the header itself, and the bodies."""

    path: int
    sequence: int
    kind: int
    padding: int
    header: bytes
    body: memoryview
    number: int


class Run(NamedTuple):
    """Consecutive datagrams of one unit, ``number`` of them beginning at ``position``.

    ``body`` has their contents without headers. ``header`` and ``size`` are the first datagram's header and
    length; ``path`` is the receiver's index of the path.
    """

    header: bytes
    path: int
    sequence: int
    kind: int
    position: int
    last: int
    padding: int
    number: int
    body: memoryview
    size: int

    @classmethod
    def alone(cls, datagram: memoryview) -> Run:
        """A run of one datagram, which must be longer than a header."""
        header = bytes(datagram[: HEADER.size])
        path, sequence, kind, position, last, padding = HEADER.unpack(header)
        body, size = datagram[HEADER.size :], len(datagram)
        return cls(header, path, sequence, kind, position, last, padding, 1, body, size)

    def first_header(self) -> bytes:
        """The header of the unit's first datagram, even if that is not part of this run."""
        if not self.position:
            return self.header
        return self.header[:POSITION] + b"\0" + self.header[POSITION + 1 :]


class Batch:
    """The receive buffers for one batch, with access to its datagrams and units.

    The kernel writes into ``room``, and ``filled`` then sets the ``count`` of datagrams. There are two cases:

    - They have the expected stride: headers and bodies are already apart, and ``whole`` needs no copy.
    - They are in one piece: ``run`` copies them apart, and prepares ``room`` for their stride.

    Callers use ``run`` only for datagrams of a known path, so that an attacker cannot cause this work by
    varying the size.
    """

    def __init__(self) -> None:
        self.count = 0
        self.buffer = room(_BUFFER_SIZE)
        self._split_buffers = memoryview(bytearray(HEADER.size * _MAX_DATAGRAMS)), self.buffer
        """Where a room for a stride lets the kernel write the headers and the bodies."""
        self._plain_room = self.room = Vectors([self.buffer])
        self._split_rooms: dict[int, Vectors] = {}
        """By stride."""
        self._expected_stride = 0
        """The stride for which ``room`` separates headers and bodies; 0: it does not."""
        self._data: memoryview | None = None
        """The datagrams in one piece; None if they are apart, in ``_headers`` and ``_bodies``."""
        self._headers, self._bodies = self._split_buffers
        self._size = self._stride = 0  # of the current batch, in bytes

    def filled(self, size: int, stride: int) -> None:
        """The kernel has written ``size`` bytes into ``room``, in datagrams of ``stride`` bytes; the last may
        be shorter."""
        expected = self._expected_stride
        if not expected:
            self.hold(self.buffer[:size], stride)
        elif stride == expected or size == stride < expected:  # a single shorter datagram fits too
            self._data = None
            self._headers, self._bodies = self._split_buffers
            self._measure(size, stride)
        else:  # they were split at the wrong stride, so join them again
            self.hold(memoryview(bytearray(b"".join(self.room.pieces)[:size])), stride)

    def hold(self, data: memoryview, stride: int) -> None:
        """Use datagrams in another buffer."""
        self._data = data
        self._measure(len(data), stride)

    def index(self, at: int) -> int:
        """The path index in datagram number ``at``; ``NO_INDEX`` if it is too short."""
        stride, data = self._stride, self._data
        if stride <= HEADER.size or self._size - at * stride <= HEADER.size:
            return NO_INDEX
        found: tuple[int] = (
            INDEX.unpack_from(self._headers, at * HEADER.size)
            if data is None
            else INDEX.unpack_from(data, at * stride)
        )
        return found[0]

    def datagram(self, at: int) -> memoryview:
        """The complete datagram."""
        start, size = at * self._stride, min(self._stride, self._size - at * self._stride)
        if self._data is not None:
            return self._data[start : start + size]
        if self.count > 1:  # the caller needs them in one piece, so stop receiving them apart
            self._expect(0)
        head, body = at * HEADER.size, at * (self._stride - HEADER.size)
        parts = (
            self._headers[head : head + min(size, HEADER.size)],
            self._bodies[body : body + max(0, size - HEADER.size)],
        )
        return memoryview(b"".join(parts))

    def whole(self) -> Unit | None:
        """The unit, if these datagrams are exactly one. None also before headers and bodies are apart."""
        if self._data is not None or self.count < 2:
            return None
        headers, count = self._headers, self.count
        path, sequence, kind, position, last, padding = HEADER.unpack_from(headers)
        total = self._size - count * HEADER.size  # of all bodies
        last_has_body = total > (count - 1) * (self._stride - HEADER.size)
        if position or last + 1 != count or not last_has_body:
            return None
        if not continues(headers[: count * HEADER.size], 0):
            return None
        return Unit(path, sequence, kind, padding, bytes(headers[: HEADER.size]), self._bodies[:total], count)

    def run(self, at: int) -> Run:
        """The datagram with this number and the following ones of the same unit.

        The kernel keeps their order, so this is usually the whole unit. If their headers are not consecutive,
        the run has only this datagram.
        """
        if self._data is not None:
            self._take_apart(self._data)
        start = at * HEADER.size
        header = bytes(self._headers[start : start + HEADER.size])
        path, sequence, kind, position, last, padding = HEADER.unpack(header)
        end = max(at, min(self.count - 1, at + last - position)) + 1  # of the unit, or of the batch
        if end > at + 1 and not (
            self._has_body_before(end) and continues(self._headers[start : end * HEADER.size], position)
        ):
            end = at + 1
        chunk, total = self._stride - HEADER.size, self._size - self.count * HEADER.size
        body = self._bodies[at * chunk : total if end == self.count else end * chunk]
        size = min(self._stride, self._size - at * self._stride)
        return Run(header, path, sequence, kind, position, last, padding, end - at, body, size)

    def _measure(self, size: int, stride: int) -> None:
        self._size, self._stride = size, stride
        self.count = -(-size // stride)

    def _has_body_before(self, end: int) -> bool:
        """Whether the datagram before ``end`` has more than a header."""
        return end < self.count or self._size - (end - 1) * self._stride > HEADER.size

    def _take_apart(self, data: memoryview) -> None:
        """Copy headers and bodies into separate buffers."""
        self._data = None
        stride, starts = self._stride, range(0, self._size, self._stride)
        if self.count == 1:
            self._headers, self._bodies = data[: HEADER.size], data[HEADER.size :]
            return
        self._headers = memoryview(b"".join([data[at : at + HEADER.size] for at in starts]))
        bodies = b"".join([data[at + HEADER.size : at + stride] for at in starts])
        self._bodies = memoryview(bytearray(bodies))
        self._expect(stride)

    def _expect(self, stride: int) -> None:
        """Prepare for datagrams of this size; 0: unknown."""
        if stride < _MIN_STRIDE:
            self._expected_stride, self.room = 0, self._plain_room
            return
        found = self._split_rooms.get(stride)
        if found is None:
            if len(self._split_rooms) >= _MAX_CACHED_ROOMS:
                self._split_rooms.clear()
            found = self._split_rooms[stride] = Layout(*self._split_buffers, stride - HEADER.size)
        self._expected_stride, self.room = stride, found
