"""Packs the end-to-end encrypted datagrams of the sleeve into Ethernet frames, so that other hosts relay them
like container traffic, but cannot read them.

The frame contains one IPv4/UDP packet or, for several datagrams, a GSO packet (a *superframe*). Its IP
addresses are dummies (RFC 7600), and the receiver recognizes it by its destination MAC address. Like every
frame of the TAP device, it begins with the offload header and the TAP header (``vnet_header``):

    | offload header | TAP header | Ethernet | IPv4 | UDP | datagram | datagram | ...
    |<--------- PREFIX ---------->|          |<-HEADERS-->|^ _PAYLOAD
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
_IP = struct.Struct(">BBHHHBBH4s4s")
"""Version and header length, TOS, total length, ID, fragment, TTL, protocol, checksum, and two addresses."""
_UDP = struct.Struct(">HHHH")  # two ports, length, checksum
_IP_CHECKSUM_AT, _UDP_CHECKSUM_AT = 10, 6
_IPV4_WITHOUT_OPTIONS = 0x45  # the first byte of the IP header
_TTL = 64
_GSO_TYPE_AT = 1  # in the offload header
_DUMMY_ADDRESS = bytes((192, 0, 0, 8))
_UDP_PROTOCOL = 17
_PORT = 6783
HEADERS = _IP.size + _UDP.size
"""Bytes of the IP and UDP headers."""
_PAYLOAD = PREFIX + ETHERNET + HEADERS  # the offset of the datagrams; ``PREFIX``: the TAP device's headers
_MIN_STRIDE = 48  # a superframe with shorter datagrams is ignored, as in ``vnet_header``
_ETHERTYPE_AT = PREFIX + 2 * len(MAC)
_SKIPPED = (_IP.size - 1) + 4  # the rest of the IP header, and the UDP ports
_FIELDS = struct.Struct(f">{_ETHERTYPE_AT}x2sB{_SKIPPED}xH2x")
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
        """Send one datagram in a frame. Returns 0, which means success."""
        self._send(b"".join(pieces), length=MAX_BYTES)  # the whole payload fits, so it is not a superframe
        return 0

    def send_many(
        self, pieces: Vectors, count: int, length: int, together: int, endpoint: UdpAddress, local: str = ""
    ) -> None:
        """Send ``count`` datagrams of this length in as few frames as possible. ``pieces`` has a header and a
        body for each. Every ``together`` datagrams were encrypted as a whole, and share a frame if they fit.
        """
        per_frame = min(MAX_SEGMENTS, (MAX_BYTES - HEADERS) // length)
        if per_frame >= together:
            per_frame -= per_frame % together  # only whole groups
        for start in range(0, count, per_frame):
            datagrams = min(per_frame, count - start)
            self._send(pieces.join(2 * start, 2 * datagrams), length)  # two pieces for each datagram

    def _send(self, payload: bytes, length: int) -> None:
        """Send one frame. Its ``payload`` consists of datagrams of up to ``length`` bytes."""
        end = _PAYLOAD + len(payload)
        segment_size = length if len(payload) > length else 0
        self._frame[:_PAYLOAD] = _headers(self.route, len(payload), segment_size)
        self._frame[_PAYLOAD:end] = payload
        self._forward(self._frame[:end], self.route[2])


@lru_cache(maxsize=256)
def _headers(route: tuple[int, int, int], payload_size: int, segment_size: int) -> bytes:
    """All headers before a payload. ``segment_size``: of each datagram in it; 0 if there is only one."""
    udp_size = _UDP.size + payload_size
    # For a superframe, the kernel completes the ``partial`` UDP checksum.
    partial, offload = 0, Vnet()
    source = target = _DUMMY_ADDRESS
    if segment_size:
        udp_at = vnet_header.TAP_HEADER.size + ETHERNET + _IP.size
        offload = Vnet(
            flags=vnet_header.NEEDS_CHECKSUM,
            gso_type=vnet_header.UDP,
            header=udp_at + _UDP.size,
            gso_size=segment_size,
            checksum_start=udp_at,
            checksum_offset=_UDP_CHECKSUM_AT,
        )
        partial = ones_sum(source + target + struct.pack(">HH", _UDP_PROTOCOL, udp_size))  # pseudo header
    ip_size = _IP.size + udp_size
    ip = bytearray(_IP.pack(_IPV4_WITHOUT_OPTIONS, 0, ip_size, 0, 0, _TTL, _UDP_PROTOCOL, 0, source, target))
    struct.pack_into(">H", ip, _IP_CHECKSUM_AT, checksum(ip))
    return b"".join(
        (
            VNET.pack(*offload),
            vnet_header.TAP_HEADER.pack(*TapHeader(DATA, HOPS, *route)),
            MAC + _SOURCE_MAC + _IPV4,
            ip,
            _UDP.pack(_PORT, _PORT, udp_size, partial),
        )
    )


def unpack(frame: memoryview) -> tuple[memoryview, int] | None:
    """The datagrams in a frame, and the length of each; None if it has none."""
    if len(frame) <= _PAYLOAD:
        return None
    ethertype, version, udp_size = _FIELDS.unpack_from(frame)
    if ethertype != _IPV4 or version != _IPV4_WITHOUT_OPTIONS:
        return None
    payload = frame[_PAYLOAD:]
    if frame[_GSO_TYPE_AT]:  # this quick test spares ordinary frames the parsing
        offload = vnet_header.read_vnet(frame)
        if offload.gso:
            return (payload, offload.gso_size) if offload.gso_size >= _MIN_STRIDE else None
    size = udp_size - _UDP.size
    return (payload[:size], size) if 0 < size <= len(payload) else None
