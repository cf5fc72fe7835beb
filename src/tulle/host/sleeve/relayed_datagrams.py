"""Packs the end-to-end encrypted datagrams of the sleeve into Ethernet frames, so that other hosts relay them
like container traffic, but cannot read them.

The frame contains one IPv4/UDP packet or, for several datagrams, a GSO packet (a *superframe*). Its IP
addresses are dummies (RFC 7600), and the receiver recognizes it by its destination MAC address. Like every
frame of the TAP device, it begins with the offload header and the TAP header (``vnet_header``).
"""

import struct
from collections.abc import Callable, Sequence
from functools import lru_cache

from tulle.datapath.checksum import checksum, ones_sum
from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.tap_frame import DATA
from tulle.host.sleeve import vnet_header
from tulle.host.sleeve.udp import MAX_BYTES, MAX_SEGMENTS, Buffer
from tulle.host.sleeve.vnet_header import ETHERNET, HOPS, PREFIX, VNET, TapHeader, Vnet
from tulle.host.sockets.msghdr import Vectors

MAC = b"\x02tulle"
"""The destination MAC address of such frames; ``layout.h`` has the same definition."""
_SOURCE_MAC = b"\x02tullf"

_IPV4 = b"\x08\x00"
_IP, _UDP = struct.Struct(">BBHHHBBH4s4s"), struct.Struct(">HHHH")
_DUMMY_ADDRESS = bytes((192, 0, 0, 8))
_UDP_PROTOCOL = 17
_PORT = 6783
HEADERS = _IP.size + _UDP.size
"""Bytes of the IP and UDP headers."""
_PAYLOAD = PREFIX + ETHERNET + HEADERS  # the offset of the datagrams; ``PREFIX``: the TAP device's headers
_MIN_STRIDE = 48  # a superframe with shorter datagrams is ignored
_FIELDS = struct.Struct(f">{PREFIX + 12}x2sB{_IP.size + 3}xH2x")
"""From the start of a frame: the EtherType, the first byte of the IP header, and the UDP length."""


MAX_FRAME = _PAYLOAD + MAX_BYTES
"""Maximum size of a frame."""


class RelayedDatagrams:
    """Stands in for the sleeve's socket (``udp.Datagrams``): it puts datagrams into frames, and calls
    ``forward`` with each frame and the short id of the first relay. Socket addresses and options are ignored.

    ``place`` is the buffer in which each frame is built, of ``MAX_FRAME`` bytes.
    """

    def __init__(self, place: memoryview, forward: Callable[[memoryview, int], None]) -> None:
        self._frame = place
        self._forward = forward
        self.route = 0, 0, 0
        """For the next frames: the short ids of their destination, their source and the first relay."""

    def send(self, pieces: Sequence[Buffer], endpoint: UdpAddress, df: bool = True, local: str = "") -> int:
        self._send(b"".join(pieces), MAX_BYTES)
        return 0

    def send_many(
        self, pieces: Vectors, count: int, length: int, together: int, endpoint: UdpAddress, local: str = ""
    ) -> None:
        """Send ``count`` datagrams of this length in as few frames as possible. ``pieces`` has a header and a
        body for each. Every ``together`` datagrams were encrypted as a whole, and share a frame if they fit.
        """
        limit = min(MAX_SEGMENTS, (MAX_BYTES - HEADERS) // length)
        limit = limit // together * together or limit  # whole groups, if at least one fits
        for start in range(0, count, limit):
            self._send(pieces.join(2 * start, 2 * min(limit, count - start)), length)

    def _send(self, payload: bytes, length: int) -> None:
        end = _PAYLOAD + len(payload)
        self._frame[:_PAYLOAD] = _headers(self.route, len(payload), length if len(payload) > length else 0)
        self._frame[_PAYLOAD:end] = payload
        self._forward(self._frame[:end], self.route[2])


@lru_cache(maxsize=256)
def _headers(route: tuple[int, int, int], size: int, length: int) -> bytes:
    """All headers before a payload of ``size`` bytes. ``length``: of each datagram in it; 0 if there is only
    one.
    """
    size += _UDP.size
    # For a superframe, the kernel completes the ``partial`` UDP checksum.
    partial, offload = 0, Vnet()
    if length:
        at = vnet_header.TAP_HEADER.size + ETHERNET + _IP.size
        # The last four: the length of all headers, the segment size, and the checksum's start and offset.
        offload = Vnet(vnet_header.NEEDS_CHECKSUM, vnet_header.UDP, at + _UDP.size, length, at, 6)
        partial = ones_sum(_DUMMY_ADDRESS + _DUMMY_ADDRESS + struct.pack(">HH", _UDP_PROTOCOL, size))
    ip = bytearray(
        _IP.pack(0x45, 0, size + _IP.size, 0, 0, 64, _UDP_PROTOCOL, 0, _DUMMY_ADDRESS, _DUMMY_ADDRESS)
    )
    struct.pack_into(">H", ip, 10, checksum(ip))
    return b"".join(
        (
            VNET.pack(*offload),
            vnet_header.TAP_HEADER.pack(*TapHeader(DATA, HOPS, *route)),
            MAC + _SOURCE_MAC + _IPV4,
            ip,
            _UDP.pack(_PORT, _PORT, size, partial),
        )
    )


def unpack(frame: memoryview) -> tuple[memoryview, int] | None:
    """The datagrams in a frame, and the length of each; None if it has none."""
    if len(frame) <= _PAYLOAD:
        return None
    ethertype, version, size = _FIELDS.unpack_from(frame)
    if ethertype != _IPV4 or version != 0x45:
        return None
    payload = frame[_PAYLOAD:]
    # Byte 1 is the GSO type.
    if frame[1] and (offload := vnet_header.read_vnet(frame)).gso:
        return (payload, offload.gso_size) if offload.gso_size >= _MIN_STRIDE else None
    size -= _UDP.size
    return (payload[:size], size) if 0 < size <= len(payload) else None
