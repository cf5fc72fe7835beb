"""Decodes a stream in gob, Go's serialization format. The bytes come from other hosts, so sizes are limited.

Each message is a length, a signed type number and a body. With the number -n, the body is the definition of
type n. With the number n, the body is a value of type n. Numbers below ``LOWEST_ID`` are built-in types,
which need no definition.

A ``kind`` is the schema that the caller expects, and a ``Sent`` is a type as the sender has defined it.
``reader`` compiles the two into a ``Read``: a function that takes bytes and an offset (``at``), and returns a
value and the next offset. Reading past the end raises IndexError.
"""

from functools import lru_cache
from typing import Any, NamedTuple

from tulle.errors import BadMessage
from tulle.mesh.wire_protocol.weave.gob.definitions import LOWEST_ID, WIRE, Sent, known_to_both, understand
from tulle.mesh.wire_protocol.weave.gob.reading import Measured, Read, read_int, read_uint, reader
from tulle.mesh.wire_protocol.weave.gob.schema import Plain, Struct, Type, plain

MAX_DEFINITIONS = 100
"""Types in one stream. Weave Net needs twelve."""

MAX_DEFINITION_BYTES = 1 << 14
"""Size of all definitions in one stream. Weave Net needs less than a kilobyte."""

_TRUNCATED = "a message ends in the middle of a value"


class Encoded(NamedTuple):
    """A value that is not decoded yet, with the type definitions that precede it in its stream.

    Equal instances decode to equal values, so callers can use them as the keys of a cache.
    """

    definitions: tuple[bytes, ...]
    message: bytes

    def read(self, kind: Type) -> Any:
        """Decode the value. Raises BadMessage if it is invalid, or not of this kind."""
        try:
            number, at = read_int(self.message, 0)
            definitions = self.definitions if number >= LOWEST_ID else ()
            read = _top_level_reader(plain(kind), number, definitions)  # ``plain`` removes an Optional
            limited = Measured.of(self.message)  # limits the elements of slices and maps by the message size
            value, at = read(limited, at)
        except IndexError:
            raise BadMessage(_TRUNCATED) from None
        if at != len(self.message):
            raise BadMessage("a message is longer than its value")
        return value


class Decoder:
    """Reads the values of one stream, one after another."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0
        self._definitions: tuple[bytes, ...] = ()
        self._definition_bytes = 0

    def more(self) -> bool:
        return self._at < len(self._data)

    def next(self, kind: Type) -> Any:
        """Decode the next value. Raises BadMessage if there is none, or if it is not of this kind."""
        return self.take().read(kind)

    def take(self) -> Encoded:
        """The next value, still encoded. Raises BadMessage if there is none."""
        try:
            while True:
                size, start = read_uint(self._data, self._at)
                self._at = start + size
                if self._at > len(self._data):
                    raise BadMessage(_TRUNCATED)
                message = self._data[start : self._at]
                number, _ = read_int(message, 0)
                if number > 0:
                    return Encoded(self._definitions, message)
                self._add_definition(message)
        except IndexError:
            raise BadMessage(_TRUNCATED) from None

    def _add_definition(self, message: bytes) -> None:
        self._definition_bytes += len(message)
        if self._definition_bytes > MAX_DEFINITION_BYTES or len(self._definitions) == MAX_DEFINITIONS:
            raise BadMessage("a message defines too many types")
        self._definitions += (message,)


def decode(data: bytes, *kinds: Type) -> list[Any]:
    """Decode exactly one value of each of these kinds. Raises BadMessage for any other stream."""
    decoder = Decoder(data)
    values = [decoder.next(kind) for kind in kinds]
    if decoder.more():
        raise BadMessage("a message is longer than its values")
    return values


def split(data: bytes, count: int) -> tuple[bytes, bytes]:
    """Cut a stream of basic values after the first ``count``, without decoding them. Raises BadMessage."""
    end = 0
    try:
        for _ in range(count):
            size, start = read_uint(data, end)
            end = start + size
    except IndexError:
        raise BadMessage(_TRUNCATED) from None
    return data[:end], data[end:]


@lru_cache(maxsize=128)
def _top_level_reader(kind: Plain, number: int, definitions: tuple[bytes, ...]) -> Read:
    """The reader for a whole message, whose value has the sender's type ``number``.

    It is cached across streams, because peers repeat the same definitions in every stream.
    """
    read = reader(kind, number, _parse(definitions))
    if isinstance(kind, Struct):
        return read

    def read_single(data: bytes, at: int) -> tuple[Any, int]:
        if data[at] != 0:
            raise BadMessage("a value that is not a struct lacks its zero byte")
        return read(data, at + 1)

    return read_single


def _wire_reader() -> Read:
    """Type definitions are themselves gob values, of the struct type ``WIRE``, which both ends know."""
    number, sent = known_to_both()
    return reader(WIRE, number, sent)


_READ_WIRE = _wire_reader()


def _parse(definitions: tuple[bytes, ...]) -> dict[int, Sent]:
    """The types as the sender has defined them, by number."""
    sent: dict[int, Sent] = {}
    for message in definitions:
        number, definition = _parse_definition(message)
        if number < LOWEST_ID or number in sent:
            raise BadMessage("a type is defined twice, or under a reserved number")
        sent[number] = definition
    return sent


@lru_cache(maxsize=256)
def _parse_definition(message: bytes) -> tuple[int, Sent]:
    number, at = read_int(message, 0)
    described, at = _READ_WIRE(message, at)
    if at != len(message):
        raise BadMessage("a type definition is longer than it should be")
    return -number, understand(described)
