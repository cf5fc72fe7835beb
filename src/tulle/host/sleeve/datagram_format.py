"""The wire format of the header of each sleeve datagram.

A *unit* is what is encrypted as a whole: one frame, several small frames, or a message for the other daemon.
It is sent in ``last + 1`` datagrams, whose headers differ only in the position::

    u64  index      the path, chosen by the receiver; random, and known only to the two ends
    u64  sequence   16 bits epoch of the key, 48 bits number of the unit's first datagram on this path
    u8   kind       the content (low four bits) and the cipher (high four bits)
    u8   position   of this datagram in its unit
    u8   last       position of the unit's last datagram
    u8   padding    the number of zero bytes after the encrypted unit, which make its datagrams equally long

The header at position 0 is authenticated as the cipher's associated data, and the sequence is the nonce. So a
changed header makes the unit incomplete or its authentication fail.
"""

import struct
from enum import IntEnum

HEADER = struct.Struct(">QQBBBB")
INDEX = struct.Struct(">Q")
MAX_DATAGRAMS = 256
"""Limit for the datagrams of one unit. The kernel's own limit for one GSO buffer is lower."""

EPOCH_SHIFT = 48
NUMBERS = (1 << EPOCH_SHIFT) - 1
"""The mask for the datagram number in ``sequence``."""
POSITION = 17
"""Offset of the position in the header."""

POSITIONS = bytes(range(MAX_DATAGRAMS))
KIND, SEAL = 0x0F, 0xF0
"""The masks for the content and the cipher in ``kind``."""


class Kind(IntEnum):
    """The content of a unit."""

    FRAME = 1  # one frame of the TAP device
    FRAMES = 2  # several frames, each after its ``LENGTH``
    MESSAGE = 3  # a message and its attachments, each after its ``LENGTH``, and then zeros as padding


LENGTH = struct.Struct(">H")


def headers(first: bytes, count: int) -> bytearray:
    """The headers of all datagrams of a unit; ``first`` is the header at position 0."""
    made = bytearray(first * count)
    made[POSITION :: HEADER.size] = POSITIONS[:count]
    return made


def continues(some: memoryview, position: int) -> bool:
    """Whether these concatenated headers belong to consecutive datagrams of one unit, beginning at
    ``position``.

    They are compared in one operation, because a loop would take longer than decryption.
    """
    count = len(some) // HEADER.size
    wanted = bytearray(bytes(some[: HEADER.size]) * count)
    wanted[POSITION :: HEADER.size] = POSITIONS[position : position + count]
    return wanted == bytes(some)
