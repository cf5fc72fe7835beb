"""Reads and writes the two headers before each frame on the sleeve's TAP device.

The offload header (``struct virtio_net_hdr``, 10 bytes) says whether a frame is a *superframe*: a GSO packet,
which must be split into packets with ``gso_size`` bytes of payload. It also says which checksum is
incomplete. The TAP header (14 bytes, see ``datapath.tap_frame``) has the destination and source host of a
data frame, as short ids. The Ethernet frame follows.

    offload header:  flags (1), gso_type (1), header (2), gso_size (2), checksum start (2) and offset (2)
    TAP header:      kind (1), hops_left (1), dst (2), src (2), via (2), unused (4), ethertype (2)
"""

import struct
from collections.abc import Iterable
from typing import NamedTuple

from tulle.datapath.tap_frame import DATA

VNET = struct.Struct("<BBHHHH")
_GSO = struct.Struct("<xBxxH")
"""The type of a superframe, and the payload size of its packets."""
TAP_HEADER = struct.Struct(">BBHHH4xH")
NO_OFFLOAD = bytes(VNET.size)
"""The offload header of an ordinary frame."""
ROUTE = struct.Struct(f">{VNET.size + 1}xBHHH")
"""From the start of a frame: the remaining hops, and the short ids of destination, source and neighbour."""
PREFIX = VNET.size + TAP_HEADER.size
"""Bytes before the Ethernet frame."""

_GSO_TYPE_AT = 1
_KIND_AT = VNET.size
_LAST_HOP = struct.Struct(">H4xH")
"""The end of the TAP header: ``via``, the neighbour from which the frame comes, and the EtherType."""
_LAST_HOP_AT = PREFIX - _LAST_HOP.size

ETHERNET = 14
_MIN_FRAME = PREFIX + ETHERNET
MAX_FRAME = 65536 + PREFIX + ETHERNET + 8
"""Maximum size of frames from the kernel: the limit of IP, and a few bytes for VLAN tags."""

NEEDS_CHECKSUM = 1  # a bit in ``flags``
TCP4, TCP6, UDP = 1, 4, 5  # values of ``gso_type``; it is 0 for an ordinary frame
_ECN = 0x80  # a flag in ``gso_type``
_TAP_ETHERTYPE = 0x0800  # the TAP header always says IPv4, whatever the frame behind it contains
HOPS = 64
"""The hop limit with which a frame leaves its host. Weave Net's frames have none, and get this value on
arrival.
"""

_MIN_SEGMENT = 48
"""Smallest ``gso_size`` that is accepted. Real TCP segments are larger, and a superframe with tiny segments
would only waste CPU time.
"""


class Vnet(NamedTuple):
    """The fields of the offload header. ``header``: the length of the headers that each packet repeats.
    Offsets count from the end of the offload header.
    """

    flags: int = 0
    gso_type: int = 0
    header: int = 0
    gso_size: int = 0
    checksum_start: int = 0
    checksum_offset: int = 0

    @property
    def gso(self) -> int:
        """The type of superframe: 0 for none, TCP4, TCP6 or UDP."""
        return self.gso_type & ~_ECN


class TapHeader(NamedTuple):
    """The two ends of a frame by short id, and the neighbour to which it goes or from which it came."""

    kind: int
    hops_left: int
    dst: int
    src: int
    via: int
    ethertype: int = _TAP_ETHERTYPE


def read_vnet(frame: memoryview | bytearray | bytes) -> Vnet:
    """The offload header of a frame, which must be long enough."""
    return Vnet._make(VNET.unpack_from(frame))


def read_tap_header(frame: memoryview | bytearray | bytes) -> TapHeader:
    """The TAP header of a frame, which must be long enough."""
    return TapHeader._make(TAP_HEADER.unpack_from(frame, VNET.size))


def set_last_hop(frames: Iterable[memoryview], via: int) -> list[memoryview]:
    """Rewrite the TAP headers for the kernel: the frames came from the neighbour ``via``.

    Returns the frames that have a valid length and offload header. The kernel checks the rest.
    """
    accepted, last_hop = [], _LAST_HOP.pack(via, _TAP_ETHERTYPE)
    for frame in frames:
        if _MIN_FRAME <= len(frame) <= MAX_FRAME and (not frame[_GSO_TYPE_AT] or _is_valid_gso(frame)):
            frame[_KIND_AT] = DATA
            frame[_LAST_HOP_AT:PREFIX] = last_hop
            accepted.append(frame)
    return accepted


def _is_valid_gso(frame: memoryview) -> bool:
    """Whether the kernel can split this superframe, and not into too many packets."""
    kind, size = _GSO.unpack_from(frame)
    return (kind & ~_ECN) in (TCP4, TCP6, UDP) and size >= _MIN_SEGMENT


def without_offload(frame: memoryview | bytearray) -> bytes:
    """The headers before a frame, without offloads."""
    return bytes(VNET.size) + frame[VNET.size : PREFIX]


def plain_prefix(dst: int, src: int, via: int) -> bytes:
    """The headers before an Ethernet frame that came from ``via``."""
    return NO_OFFLOAD + TAP_HEADER.pack(DATA, HOPS, dst, src, via, _TAP_ETHERTYPE)
