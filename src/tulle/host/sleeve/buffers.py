"""Preallocated buffers for the sleeve's encryption, so that it allocates no memory for each packet.

A unit is what is encrypted (sealed) or decrypted (opened) in one call. Each datagram carries a chunk of it.
"""

from tulle.host.sleeve.datagram_format import HEADER
from tulle.host.sleeve.sendmsg import MAX_MESSAGES
from tulle.host.sockets.msghdr import Vectors, room

BUFFER = 80_000
"""Bytes of one buffer for encrypted units. It holds a GSO packet of 64 KB with its padding."""

ALIGN = 4  # the size of a chunk is a multiple of this
_LAYOUTS = 64  # limit for the cached layouts


class Layout(Vectors):
    """The iovec array that sends one buffer as datagrams: a header from ``headers``, then ``chunk`` bytes of
    ``bodies``, and so on in turn.

        entry:   0          1         2          3         ...
        piece:   header 0   chunk 0   header 1   chunk 1   ...
    """

    def __init__(self, headers: memoryview, bodies: memoryview, chunk: int) -> None:
        self.headers = headers
        self._chunk = chunk
        self._length = self._count = 0
        pieces: list[memoryview] = []
        for number, at in enumerate(range(0, len(bodies), chunk)):
            pieces.append(headers[number * HEADER.size : (number + 1) * HEADER.size])
            pieces.append(bodies[at : at + chunk])
        super().__init__(pieces)

    def cut(self, length: int) -> int:
        """Use only the first ``length`` bytes of the bodies. Returns the number of datagrams."""
        if length != self._length:
            self._length, self._count = length, -(-length // self._chunk)  # the division rounds up
            last_entry = 2 * self._count - 1
            last_chunk_size = length - (self._count - 1) * self._chunk
            self.shorten(last_entry, last_chunk_size)  # also restores the entry that was shortened before
        return self._count


class Opened:
    """The buffer for decrypted units. They stay until ``clear``."""

    def __init__(self) -> None:
        self._room = room(MAX_MESSAGES * BUFFER)
        self._used = 0

    def take(self, size: int) -> memoryview:
        """Space for a unit of this size. If the buffer is full, which is rare, new memory is allocated."""
        start, self._used = self._used, self._used + size
        if self._used > len(self._room):
            self._used = start
            return memoryview(bytearray(size))
        return self._room[start : self._used]

    def clear(self) -> None:
        """The units are no longer needed."""
        self._used = 0


class SealBuffers:
    """The buffers that paths share: ``opened`` for decrypted units, and a ring of buffers for encrypted units
    (``place``). It also caches each buffer's ``Layout`` for each chunk size.
    """

    def __init__(self) -> None:
        self.opened = Opened()
        self._places = [room(BUFFER) for _ in range(MAX_MESSAGES)]
        self._next = 0
        self._layouts: dict[tuple[int, int], Layout] = {}

    def place(self) -> memoryview:
        """A buffer for encrypted units. It is reused after ``MAX_MESSAGES`` calls, which is the limit for
        the messages in one system call.
        """
        self._next = (self._next + 1) % MAX_MESSAGES
        return self._places[self._next]

    def layout(self, source: memoryview, chunk: int) -> Layout:
        """The layout that sends the whole buffer underlying ``source``, from its start, in chunks of this
        size.
        """
        key = id(source.obj), chunk  # a cached layout keeps its buffer alive, so the ``id`` is not reused
        found = self._layouts.get(key)
        if found is None:
            if len(self._layouts) >= _LAYOUTS:
                self._layouts.clear()
            whole = memoryview(source.obj)
            datagrams = -(-len(whole) // chunk)  # the division rounds up
            headers = memoryview(bytearray(datagrams * HEADER.size))
            found = self._layouts[key] = Layout(headers, whole, chunk)
        return found
