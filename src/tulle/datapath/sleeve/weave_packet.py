"""Encodes and decodes the packets of Weave Net's sleeve.

A datagram contains the peer ID of the neighbour that sent it, and one or more frames. Each frame is preceded
by its length and by the peer IDs of its source and final destination, not of the relays between them. With a
password, the frames are encrypted together as a NaCl box, preceded by the number for its nonce. Datagrams
with and without DF are numbered separately; the number's highest bit is set for DF.

    unencrypted datagram:  | sender (6) | frames                      |
    encrypted datagram:    | sender (6) | number (8) | box of frames  |
    each frame:            | source (6) | destination (6) | length (2) | Ethernet frame |

*Sealed* means encrypted. DF is the IP flag "don't fragment".
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from nacl.bindings import crypto_secretbox, crypto_secretbox_open
from nacl.exceptions import CryptoError

from tulle.datapath.sleeve.replay_window import ReplayWindow
from tulle.errors import BadMessage
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol.weave.sealing import FROM_DIALLER, OVERHEAD, nonce

UDP_OVERHEAD = 28
"""Bytes of the IPv4 and UDP headers around a datagram."""

FRAME_OVERHEAD = 14
"""Bytes before each frame."""

ETHERNET_HEADER = 14
MAX_FRAMES = 100
"""Limit for frames in one datagram."""

MAX_FRAME = 65535
"""Bytes of the longest frame that the format allows."""

DF = 1 << 63  # the bit in a datagram's number

_NAME = 6  # bytes of a peer ID
_NAMES = struct.Struct(">HIHIH")
"""Source, destination and the frame's length. ``struct`` has no 48-bit integers, so each peer ID is split
into its high 16 and low 32 bits."""
_NUMBER = struct.Struct(">Q")


class WeaveFrame(NamedTuple):
    """An Ethernet frame with the peers at its two ends."""

    src: PeerName
    dst: PeerName
    data: bytes


class Frames(NamedTuple):
    """The contents of a datagram. ``rest``: bytes at its end that are not a frame; 0 unless it is damaged."""

    frames: list[WeaveFrame]
    rest: int


def overhead(sealed: bool) -> int:
    """Bytes of a datagram that are not frames."""
    return _NAME + (_NUMBER.size + OVERHEAD if sealed else 0)


def overlay_mtu(size: int, sealed: bool) -> int:
    """The largest IP packet whose frame fits into a datagram of ``size`` bytes."""
    return size - overhead(sealed) - FRAME_OVERHEAD - ETHERNET_HEADER


def datagram_size(mtu: int, sealed: bool) -> int:
    """The size of a datagram with one frame that contains an IP packet of ``mtu`` bytes."""
    return mtu + ETHERNET_HEADER + FRAME_OVERHEAD + overhead(sealed)


def encode_frame(frame: WeaveFrame) -> bytes:
    """A frame as part of a datagram, before encryption."""
    src, dst, data = frame
    return _NAMES.pack(src >> 32, src & 0xFFFFFFFF, dst >> 32, dst & 0xFFFFFFFF, len(data)) + data


def decode_frames(data: bytes) -> Frames:
    """The frames of a datagram. Bytes after the last complete frame are only counted."""
    frames = []
    at, end = 0, len(data)
    while end - at >= FRAME_OVERHEAD:
        src_high, src_low, dst_high, dst_low, length = _NAMES.unpack_from(data, at)
        start = at + FRAME_OVERHEAD
        if length > end - start:
            break
        at = start + length
        src, dst = PeerName(src_high << 32 | src_low), PeerName(dst_high << 32 | dst_low)
        frames.append(WeaveFrame(src, dst, data[start:at]))
    return Frames(frames, end - at)


def bundles(frames: Iterable[bytes], room: int) -> Iterator[bytes]:
    """Join encoded frames to bundles of up to ``room`` bytes. A larger frame is a bundle of its own."""
    bundle: list[bytes] = []
    size = 0
    for frame in frames:
        if bundle and (size + len(frame) > room or len(bundle) == MAX_FRAMES):
            yield b"".join(bundle)
            bundle, size = [], 0
        bundle.append(frame)
        size += len(frame)
    if bundle:
        yield b"".join(bundle)


def sender_of(datagram: bytes) -> PeerName:
    """The sender's peer ID in a datagram. Raises BadMessage if there is none."""
    if len(datagram) < _NAME:
        raise BadMessage("a datagram is too short for a peer name")
    return PeerName(int.from_bytes(datagram[:_NAME], "big"))


@dataclass(slots=True)
class PacketWriter:
    """Makes the datagrams of one path.

    ``key`` is None if they are not encrypted. ``dialler``: we opened the TCP connection. ``next`` has the
    next number for datagrams without DF, and for datagrams with DF.
    """

    me: PeerName
    key: bytes | None = field(repr=False)
    dialler: bool
    next: list[int] = field(default_factory=lambda: [0, 0])

    def write(self, frames: bytes, df: bool) -> bytes:
        """A datagram with these encoded frames. Every call uses a new number."""
        return b"".join(self.pieces(frames, df))

    def pieces(self, frames: bytes, df: bool) -> tuple[bytes, bytes]:
        """Like ``write``, with the header separate."""
        head = self.me.to_bytes(_NAME, "big")
        if self.key is None:
            return head, frames
        number = self.next[df]
        self.next[df] = number + 1
        if df:
            number |= DF
        box = crypto_secretbox(frames, nonce(FROM_DIALLER if self.dialler else 0, number), self.key)
        return head + _NUMBER.pack(number), box


class PacketReader:
    """Decrypts the datagrams of one path; ``dialler``: we opened the connection, not the other end."""

    def __init__(self, key: bytes | None, dialler: bool) -> None:
        self._key = key
        self._direction = 0 if dialler else FROM_DIALLER  # the first byte of the other end's nonces
        self._windows: Sequence[ReplayWindow] = (ReplayWindow(), ReplayWindow())  # without and with DF

    def read(self, datagram: bytes) -> bytes:
        """The encoded frames. Raises BadMessage for datagrams that are forged or repeated."""
        if self._key is None:
            return datagram[_NAME:]
        if len(datagram) < overhead(sealed=True):
            raise BadMessage("a sealed datagram is too short")
        (number,) = _NUMBER.unpack_from(datagram, _NAME)
        window = self._windows[number >> 63]  # selected by the ``DF`` bit
        position = number & ~DF
        if not window.is_fresh(position):
            raise BadMessage("a datagram came again, or much too late")
        try:
            box = datagram[_NAME + _NUMBER.size :]
            frames = crypto_secretbox_open(box, nonce(self._direction, number), self._key)
        except CryptoError:
            raise BadMessage("a sealed datagram cannot be opened") from None
        window.mark(position)
        return frames

    @property
    def expected(self) -> int:
        """How many datagrams the other end has sent, according to their numbers."""
        return sum(window.next for window in self._windows)
