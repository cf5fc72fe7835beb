"""Writes and reads the type definitions in a stream of gob, Go's serialization format.

A stream gives each struct, slice and map type a number, and defines the type before its first value. A
definition is itself a gob value of the type ``WIRE``, which both ends know without a definition.

Here, a ``kind`` is one of our types (``schema``), and a ``Sent`` is a type as the sender has defined it.
``plain`` removes the ``Optional`` from a kind, which gives a ``Plain``. gob calls a type's number its id.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Any

import msgspec

from tulle.errors import BadMessage
from tulle.mesh.wire_protocol.weave.gob.schema import (
    INT,
    STRING,
    Basic,
    Map,
    Optional,
    Plain,
    Slice,
    Struct,
    plain,
)

LOWEST_ID = 64
"""The lowest type id that a peer may define. Current Go versions begin here, older ones at 65."""
FIRST_ID = 65
"""The first type id that tulle defines in a stream. All Go versions accept it."""

_FIELD = Struct("fieldType", (("Name", STRING), ("Id", INT)))
_COMMON = Struct("CommonType", (("Name", STRING), ("Id", INT)))
_ARRAY = Struct("arrayType", (("CommonType", _COMMON), ("Elem", INT), ("Len", INT)))
_SLICE = Struct("sliceType", (("CommonType", _COMMON), ("Elem", INT)))
_STRUCT = Struct("structType", (("CommonType", _COMMON), ("Field", Slice(_FIELD))))
_MAP = Struct("mapType", (("CommonType", _COMMON), ("Key", INT), ("Elem", INT)))
_OPAQUE = Struct("gobEncoderType", (("CommonType", _COMMON),))
WIRE = Struct(
    "wireType",
    (
        ("ArrayT", Optional(_ARRAY)),
        ("SliceT", Optional(_SLICE)),
        ("StructT", Optional(_STRUCT)),
        ("MapT", Optional(_MAP)),
        ("GobEncoderT", Optional(_OPAQUE)),
        ("BinaryMarshalerT", Optional(_OPAQUE)),
        ("TextMarshalerT", Optional(_OPAQUE)),
    ),
)

# -- our types, for writing ------------------------------------------------------------------------------


def parts(kind: Plain) -> list[Plain]:
    """The types of the elements or fields, in the order of their definitions."""
    match kind:
        case Basic():
            return []
        case Struct():
            return [plain(part) for _, part in kind.fields]
        case Slice():
            return [plain(kind.element)]
        case Map():
            return [kind.key, plain(kind.value)]


@lru_cache(maxsize=256)
def numbering(kinds: tuple[Plain, ...]) -> Mapping[Plain, int]:
    """Number the types of a stream with ``kinds``, as Go does: structs before their parts, slices and maps
    after them."""
    numbers: dict[Plain, int] = {}

    def visit(kind: Plain) -> None:
        if isinstance(kind, Basic) or kind in numbers:
            return
        if isinstance(kind, Struct):
            numbers[kind] = FIRST_ID + len(numbers)
        for part in parts(kind):
            visit(part)
        if not isinstance(kind, Struct):
            numbers[kind] = FIRST_ID + len(numbers)

    for kind in kinds:
        visit(kind)
    return numbers


def number_of(kind: Plain, numbers: Mapping[Plain, int]) -> int:
    """The number of a type: fixed for basic kinds, otherwise from ``numbers``."""
    return kind.wire_id if isinstance(kind, Basic) else numbers[kind]


def describe(kind: Struct | Slice | Map, numbers: Mapping[Plain, int]) -> dict[str, Any]:
    """The definition of a type, as a value of ``WIRE``."""
    common = {"Name": kind.name, "Id": numbers[kind]}
    match kind:
        case Struct():
            fields = [{"Name": name, "Id": number_of(plain(part), numbers)} for name, part in kind.fields]
            return {"StructT": {"CommonType": common, "Field": fields}}
        case Slice():
            return {"SliceT": {"CommonType": common, "Elem": number_of(plain(kind.element), numbers)}}
        case Map():
            key, value = number_of(kind.key, numbers), number_of(plain(kind.value), numbers)
            return {"MapT": {"CommonType": common, "Key": key, "Elem": value}}


# -- types of the sender, for reading --------------------------------------------------------------------


class SentStruct(msgspec.Struct, frozen=True):
    """Fields in the sender's order: name and type number."""

    fields: tuple[tuple[str, int], ...]


class SentSlice(msgspec.Struct, frozen=True):
    """A slice or array, which have the same encoding."""

    element: int


class SentMap(msgspec.Struct, frozen=True):
    """A map, with the type numbers of keys and values."""

    key: int
    value: int


class SentOpaque(msgspec.Struct, frozen=True):
    """A type with its own encoding: a length and bytes. It can only be skipped."""


Sent = SentStruct | SentSlice | SentMap | SentOpaque


def understand(described: Mapping[str, Any]) -> Sent:
    """Convert a decoded ``WIRE`` value into a ``Sent`` type. Raises BadMessage if it is empty or
    ambiguous."""
    given = [(form, body) for form, body in described.items() if body is not None]
    if len(given) != 1:
        raise BadMessage("a type definition is empty or ambiguous")
    form, body = given[0]
    if form == "StructT":
        return SentStruct(tuple((field["Name"], field["Id"]) for field in body["Field"]))
    if form in ("SliceT", "ArrayT"):
        return SentSlice(body["Elem"])
    if form == "MapT":
        return SentMap(body["Key"], body["Elem"])
    return SentOpaque()


def known_to_both() -> tuple[int, dict[int, Sent]]:
    """The type number of ``WIRE``, and the definitions of it and its parts, which no stream contains.

    These numbers serve only to build the reader of definitions. They are unrelated to a stream's numbers.
    """
    numbers = numbering((WIRE,))
    empty_definition: dict[str, Any] = dict.fromkeys(name for name, _ in WIRE.fields)
    sent: dict[int, Sent] = {}
    for kind, number in numbers.items():
        if not isinstance(kind, Basic):
            sent[number] = understand({**empty_definition, **describe(kind, numbers)})
    return numbers[WIRE], sent
