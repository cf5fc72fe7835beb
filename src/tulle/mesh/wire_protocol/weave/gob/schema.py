"""The types with which callers describe values in gob, Go's serialization format. The package has an
example."""

from dataclasses import dataclass, field

import msgspec


class Basic(msgspec.Struct, frozen=True):
    """A built-in type, which needs no definition in a stream. ``wire_id`` is its number in all streams."""

    name: str
    wire_id: int


BOOL = Basic("bool", 1)
INT = Basic("int", 2)
UINT = Basic("uint", 3)
BYTES = Basic("bytes", 5)
STRING = Basic("string", 6)


@dataclass(frozen=True, slots=True)
class Struct:
    """Named fields in order; at most 127, because gob identifies a field by its distance from the previous
    field, which the encoder writes as one byte.

    The hash is stored, because compiled readers and writers are looked up by it.
    """

    name: str
    fields: tuple[tuple[str, Type], ...]
    _hash: int = field(init=False, repr=False, compare=False)

    def __hash__(self) -> int:
        return self._hash

    def __post_init__(self) -> None:
        object.__setattr__(self, "_hash", hash((self.name, self.fields)))
        names = [name for name, _ in self.fields]
        if len(set(names)) != len(names) or len(names) > 127:
            raise TypeError(f"struct {self.name}: field names must be unique, at most 127 of them")


class Slice(msgspec.Struct, frozen=True):
    """Any number of values of one type. ``name`` is empty unless Weave Net names the type."""

    element: Type
    name: str = ""


class Map(msgspec.Struct, frozen=True):
    """Values by key. Keys are of a basic kind, or structs of basic kinds (as tuples)."""

    key: Basic | Struct
    value: Type
    name: str = ""

    def __post_init__(self) -> None:
        if isinstance(self.key, Struct) and not all(isinstance(kind, Basic) for _, kind in self.key.fields):
            raise TypeError("a struct used as a map key must hold basic kinds only")


class Optional(msgspec.Struct, frozen=True):
    """A field that may be absent (None)."""

    inner: Basic | Struct | Slice | Map


Type = Basic | Struct | Slice | Map | Optional
Plain = Basic | Struct | Slice | Map
"""A type without an Optional around it."""


def plain(kind: Type) -> Plain:
    """The type without an Optional around it."""
    return kind.inner if isinstance(kind, Optional) else kind
