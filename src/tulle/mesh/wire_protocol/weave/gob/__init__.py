"""Encodes and decodes gob, Go's self-describing format, as far as Weave Net's protocol needs it. Nearly all
messages of that protocol use gob.

**Schemas** consist of five basic kinds and four constructors::

    from tulle.mesh.wire_protocol.weave import gob

    NODE = gob.Struct("", (("Name", gob.UINT), ("UID", gob.UINT)))
    STATE = gob.Struct("GossipState", (
        ("Now", gob.INT),
        ("Nicknames", gob.Map(gob.UINT, gob.STRING, "map[mesh.PeerName]string")),
        ("Votes", gob.Optional(gob.Map(NODE, gob.INT))),
        ("Seeds", gob.Slice(gob.UINT, "[]mesh.PeerName")),
    ))

Create each schema once, as a module constant, because compiled readers and writers are cached for it. Readers
match fields by name and kind. The names of types (first argument of Struct, optional last of Map and Slice)
have no meaning for readers. They are only needed to produce the same bytes as Weave Net. In Weave Net's
streams, a struct that first occurs in a map, or behind a pointer in a slice, has no name (``""``).

**Values.**

============== ======================================== ==================================================
schema          encode takes                             decode gives
============== ======================================== ==================================================
UINT, INT       int within 64 bits                       int
BOOL, STRING    bool, str                                bool, str (valid UTF-8 only)
BYTES           bytes                                    bytes
Struct          mapping; missing fields are zero         dict with every field of the schema
Slice           sequence                                 list
Map             dict; a struct key is the tuple of its   dict, likewise
                field values in the schema's order
Optional(T)     None if absent                           None if absent
============== ======================================== ==================================================

Zero numbers, empty strings and empty slices in a struct are not sent. Empty maps are sent, absent ones are
not: ``Optional(Map)`` distinguishes them, and a plain ``Map`` decodes to ``{}`` for both.
``Optional(Struct)`` is a pointer in Go.

**Streams.** ``encode((SCHEMA, value), ...)`` writes one stream, with the definition of each type before its
first use. ``decode(data, SCHEMA, ...)`` reads exactly these values, in this order, to the end. ``Encoder``
and ``Decoder`` do the same for streams of unknown length, and let callers cache the bytes of repeated values
(``body``, ``Encoded``). Unknown fields are skipped, missing ones are zero, and a field of another kind is an
error, even int instead of uint. Decoding raises BadMessage and nothing else. Encoding a value that does not
fit its schema raises ValueError, TypeError or OverflowError.
"""

from tulle.mesh.wire_protocol.weave.gob.decoder import Decoder, Encoded, decode, split
from tulle.mesh.wire_protocol.weave.gob.encoder import Encoder, body, encode
from tulle.mesh.wire_protocol.weave.gob.schema import (
    BOOL,
    BYTES,
    INT,
    STRING,
    UINT,
    Map,
    Optional,
    Slice,
    Struct,
    Type,
)

__all__ = [
    "BOOL",
    "BYTES",
    "INT",
    "STRING",
    "UINT",
    "Decoder",
    "Encoded",
    "Encoder",
    "Map",
    "Optional",
    "Slice",
    "Struct",
    "Type",
    "body",
    "decode",
    "encode",
    "split",
]
