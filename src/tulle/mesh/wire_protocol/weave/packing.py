"""Compresses messages between tulle peers (deflate, RFC 1951).

Each direction of a connection is one stream. So a message is short if it resembles a recent one, as with a
new version of a peer's description in the topology. Every message ends with a sync flush, so it can be
decompressed immediately. The four constant bytes of that flush are omitted, as in RFC 7692.

The first byte of a message is its *tag*, which tells its kind. A compressed message is the tag ``PACKED``,
followed by the compressed original with its own tag.

Only the messages of gossip channels may be compressed. Their decompressed size counts towards the sender's
rate limit, which other messages lack. Encrypted connections are not compressed, because the length of a
message would reveal something about its content.
"""

import zlib

from tulle.errors import BadMessage
from tulle.mesh.wire_protocol.weave.control_messages import BROADCAST, GOSSIP, UNICAST

FEATURE = "Deflate"
"""The feature by which a peer announces that it can decompress messages. Weave Net ignores it."""

PACKED = 0x67
"""The tag of a compressed message. ``KEY_EXCHANGE`` has the same value, but occurs only on encrypted
connections, which are not compressed."""

MIN_SIZE, MAX_SIZE = 128, 1 << 20
"""Minimum and maximum bytes of messages that are compressed."""

_PACKABLE = frozenset((GOSSIP, UNICAST, BROADCAST))
_TAIL = b"\x00\x00\xff\xff"
_LEVEL, _WINDOW, _MEMORY = 3, -13, 6
"""zlib's settings. The window has 2**13 bytes, and its minus sign omits zlib's header. They are chosen to
take only about 80 kB per connection, because there may be 200 connections."""


class Packer:
    """Compresses the messages of one end."""

    def __init__(self) -> None:
        self._stream = zlib.compressobj(_LEVEL, zlib.DEFLATED, _WINDOW, _MEMORY)

    def pack(self, body: bytes) -> bytes:
        """Compress a message if it qualifies. It must be sent, or the next ones cannot be decompressed."""
        if not MIN_SIZE <= len(body) <= MAX_SIZE or body[0] not in _PACKABLE:
            return body
        packed = self._stream.compress(body) + self._stream.flush(zlib.Z_SYNC_FLUSH)
        return bytes((PACKED,)) + packed.removesuffix(_TAIL)


class Unpacker:
    """Decompresses the messages of the other end."""

    def __init__(self) -> None:
        self._stream = zlib.decompressobj(_WINDOW)

    def unpack(self, body: bytes) -> bytes:
        """Decompress a message. After a BadMessage, the connection must be closed."""
        if body[:1] != bytes((PACKED,)):
            return body
        try:
            message = self._stream.decompress(body[1:] + _TAIL, MAX_SIZE + 1)
        except zlib.error:
            raise BadMessage("a compressed message is damaged") from None
        if len(message) > MAX_SIZE or self._stream.unconsumed_tail or self._stream.eof:
            raise BadMessage("a compressed message is too long, or ends the stream")
        if not message or message[0] not in _PACKABLE:
            raise BadMessage("a message that is no gossip is compressed")
        return message
