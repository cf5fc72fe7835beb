"""Splits sleeve datagrams that the kernel has received as one batch (UDP GRO) into units.

A *unit* is what was encrypted as a whole, and may span several datagrams (``datagram_format``). To decrypt
it, the bodies of its datagrams must be contiguous, but a header precedes each of them. To avoid a copy, the
kernel gets a scatter list (iovecs), a *room*, that puts headers and bodies into two separate buffers:

    in one piece:  | H0 | body 0 | H1 | body 1 | H2 | body 2 |      datagram n begins at n * stride
    apart:         | H0 | H1 | H2 |                                 header n at n * HEADER.size
                   | body 0 | body 1 | body 2 |                     body n at n * (stride - HEADER.size)

The *stride* is the size of each datagram of a batch, except the last. A room fits only one stride, so it is
prepared for the stride of the previous batch. If the new batch has another stride, it is copied apart here.
"""

from typing import NamedTuple

from tulle.host.sleeve.buffers import Layout
from tulle.host.sleeve.datagram_format import HEADER, INDEX, POSITION, continues
from tulle.host.sockets.msghdr import Vectors, room

_BUFFER_SIZE = 1 << 16
_MAX_CACHED_ROOMS = 8
_MIN_STRIDE = 256
"""Smallest stride for which a room is prepared. The datagrams of bulk traffic are larger."""

_MAX_DATAGRAMS = _BUFFER_SIZE // (_MIN_STRIDE - HEADER.size) + 1

NO_INDEX = -1  # see ``Batch.index``


class Unit(NamedTuple):
    """A complete unit. The first four fields are from its header (``datagram_format``)."""

    path: int  # the path's index
    sequence: int
    kind: int
    padding: int
    header: bytes  # of its first datagram
    body: memoryview  # the bodies of all its datagrams
    number: int  # how many datagrams it had


class Run(NamedTuple):
    """Consecutive datagrams of one unit, ``number`` of them beginning at ``position``.

    ``body`` has their contents without headers. ``header`` and ``size`` are the first datagram's header and
    length; the other fields are from that header (``datagram_format``), where ``path`` is the path's index.
    ``position`` counts the unit's datagrams from 0, and ``last`` is the position of its last datagram.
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

    The argument ``at`` is always a datagram's place in the batch, from 0.
    """

    def __init__(self) -> None:
        self.count = 0
        self.buffer = room(_BUFFER_SIZE)  # this function only allocates memory; it returns no scatter list
        self._split_buffers = memoryview(bytearray(HEADER.size * _MAX_DATAGRAMS)), self.buffer
        """The two buffers into which the kernel writes headers and bodies apart."""
        self._plain_room = self.room = Vectors([self.buffer])
        """The room that receives a batch in one piece. ``room`` is the room for the next batch."""
        self._split_rooms: dict[int, Vectors] = {}
        """The cached rooms that receive a batch apart, by stride."""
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
        elif stride == expected or (size == stride and stride < expected):  # one shorter datagram fits too
            self._data = None
            self._headers, self._bodies = self._split_buffers
            self._measure(size, stride)
        else:  # they were split at the wrong stride, so join them again
            self.hold(memoryview(bytearray(b"".join(self.room.pieces)[:size])), stride)

    def hold(self, data: memoryview, stride: int) -> None:
        """Make the batch these datagrams, which are in one piece and ``stride`` bytes long."""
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
        """Datagram number ``at``, with its header."""
        start, size = at * self._stride, min(self._stride, self._size - at * self._stride)
        if self._data is not None:
            return self._data[start : start + size]
        if self.count > 1:  # the caller wants whole datagrams, so do not receive the next batch apart
            self._expect(0)
        head, body = at * HEADER.size, at * (self._stride - HEADER.size)
        parts = (
            self._headers[head : head + min(size, HEADER.size)],
            self._bodies[body : body + max(0, size - HEADER.size)],
        )
        return memoryview(b"".join(parts))

    def whole(self) -> Unit | None:
        """The unit, if the batch is exactly one unit of several datagrams, received apart; else None."""
        if self._data is not None or self.count < 2:
            return None
        headers, count = self._headers, self.count
        path, sequence, kind, position, last, padding = HEADER.unpack_from(headers)
        total = self._size - count * HEADER.size  # of all bodies
        last_has_body = total > (count - 1) * (self._stride - HEADER.size)
        spans_unit = position == 0 and last + 1 == count
        if not (spans_unit and last_has_body):
            return None
        if not continues(headers[: count * HEADER.size], 0):  # the positions are not 0, 1, 2, ...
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
        # The run is the datagrams from ``at`` to before ``end``. It ends with its unit, or with the batch.
        unit_end = at + (last - position) + 1
        end = max(at + 1, min(unit_end, self.count))
        if end > at + 1:
            run_headers = self._headers[start : end * HEADER.size]
            if not (self._has_body_before(end) and continues(run_headers, position)):
                end = at + 1
        body_size = self._stride - HEADER.size
        all_bodies_size = self._size - self.count * HEADER.size
        body_end = all_bodies_size if end == self.count else end * body_size  # the last body may be shorter
        body = self._bodies[at * body_size : body_end]
        size = min(self._stride, self._size - at * self._stride)
        return Run(header, path, sequence, kind, position, last, padding, end - at, body, size)

    def _measure(self, size: int, stride: int) -> None:
        self._size, self._stride = size, stride
        self.count = -(-size // stride)  # rounded up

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
        self._headers = memoryview(b"".join([data[start : start + HEADER.size] for start in starts]))
        bodies = b"".join([data[start + HEADER.size : start + stride] for start in starts])
        self._bodies = memoryview(bytearray(bodies))
        self._expect(stride)

    def _expect(self, stride: int) -> None:
        """Set ``room`` so that the next batch is received apart at this stride.

        With 0, or any stride below ``_MIN_STRIDE``, it is received in one piece.
        """
        if stride < _MIN_STRIDE:
            self._expected_stride, self.room = 0, self._plain_room
            return
        found = self._split_rooms.get(stride)
        if found is None:
            if len(self._split_rooms) >= _MAX_CACHED_ROOMS:
                self._split_rooms.clear()
            found = self._split_rooms[stride] = Layout(*self._split_buffers, chunk=stride - HEADER.size)
        self._expected_stride, self.room = stride, found
