"""Decides how a sleeve path to a Weave Net peer handles a frame that may exceed its MTU.

Like a router, the sleeve sends the frame whole, fragments it, or returns an ICMP error to the sender. DF is
the IP flag "don't fragment". The rules follow Weave Net, with one addition: senders of IPv6 packets that are
too big receive an ICMP error.

The constant offsets count from the start of the Ethernet frame, whose IP header begins at byte 14.
"""

import struct
from typing import NamedTuple

from tulle.datapath.checksum import checksum
from tulle.datapath.sleeve.weave_packet import ETHERNET_HEADER

MIN_IPV6_MTU = 1280
"""IPv6 senders never need to send smaller packets than this."""

_IPV4, _IPV6 = b"\x08\x00", b"\x86\xdd"
_DONT_FRAGMENT, _MORE_FRAGMENTS = 0x4000, 0x2000
_OFFSET = 0x1FFF
_ICMP, _ICMPV6 = 1, 58
_ICMP_ERRORS = {3, 4, 5, 11, 12}
_HOP_LIMIT = 64
_QUOTED_IPV6 = 1232
"""Bytes of the packet that are quoted in an ICMP error, which must fit into the smallest MTU itself."""


class FittedFrame(NamedTuple):
    """The result for a frame: send ``frames`` in datagrams with or without DF, and return the ICMP error
    ``answer`` to the sender, if there is one."""

    frames: list[bytes]
    df: bool
    answer: bytes | None = None


def fit(frame: bytes, mtu: int, fragments: bool, mac: bytes, tentative: bool = False) -> FittedFrame:
    """How to send a frame over a path with this ``mtu``.

    - ``fragments``: the underlay can fragment larger datagrams.
    - ``mac``: the source address of ICMP errors, a MAC address that lies behind this path.
    - ``tentative``: the real MTU may be larger. No sender gets an ICMP error yet, because it would remember
      the low MTU for minutes.
    """
    too_big = len(frame) > mtu + ETHERNET_HEADER
    if too_big and tentative:
        return FittedFrame([frame] if fragments else [], df=False)
    ethertype = frame[12:14]
    if ethertype == _IPV4 and len(frame) >= ETHERNET_HEADER + 20:
        if frame[20] & _DONT_FRAGMENT >> 8:
            if too_big:
                return FittedFrame([], True, _fragmentation_needed(frame, mtu, mac))
            return FittedFrame([frame], df=True)
        if not fragments:
            return FittedFrame(fragmented(frame, mtu) if too_big else [frame], df=True)
    elif too_big and ethertype == _IPV6 and mtu >= MIN_IPV6_MTU:
        reply = _packet_too_big(frame, mtu, mac)
        if reply is not None:
            return FittedFrame([], True, reply)
    return FittedFrame([frame], df=False)


def fragmented(frame: bytes, mtu: int) -> list[bytes]:
    """Split an IPv4 packet into fragments like a router. The result is empty if the packet is damaged."""
    header_size = (frame[14] & 15) * 4
    start = ETHERNET_HEADER + header_size
    (total,) = struct.unpack_from(">H", frame, 16)
    end = ETHERNET_HEADER + total
    step = (mtu - header_size) & ~7
    if header_size < 20 or end > len(frame) or start >= end or step <= 0:
        return []
    (flags,) = struct.unpack_from(">H", frame, 20)
    pieces = []
    for at in range(start, end, step):
        last = at + step >= end
        data = frame[at : min(at + step, end)]
        header = bytearray(frame[ETHERNET_HEADER:start])
        offset = (flags & _OFFSET) + (at - start) // 8
        more = flags & _MORE_FRAGMENTS if last else _MORE_FRAGMENTS
        struct.pack_into(">H", header, 2, header_size + len(data))
        struct.pack_into(">H", header, 6, offset | more)
        pieces.append(frame[:ETHERNET_HEADER] + _with_checksum(header, 10) + data)
    return pieces


def _fragmentation_needed(frame: bytes, mtu: int, mac: bytes) -> bytes | None:
    """The ICMP error for a packet with DF; None where RFC 1122, 3.2.2 forbids one."""
    header_size = (frame[14] & 15) * 4
    (flags,) = struct.unpack_from(">H", frame, 20)
    quoted = frame[14 : 14 + header_size + 8]
    payload_at = ETHERNET_HEADER + header_size
    is_error = frame[23] == _ICMP and len(frame) > payload_at and frame[payload_at] in _ICMP_ERRORS
    # Not for a multicast frame, a later fragment, another ICMP error or a damaged header.
    if frame[0] & 1 or flags & _OFFSET or is_error or header_size < 20:
        return None
    message = _with_checksum(bytearray(struct.pack(">BBHHH", 3, 4, 0, 0, mtu) + quoted), 2)  # type 3, code 4
    total = 20 + len(message)
    header = struct.pack(">BBHHHBBH", 0x45, 0, total, 0, _DONT_FRAGMENT, _HOP_LIMIT, _ICMP, 0)
    addresses = frame[30:34] + frame[26:30]  # destination and source, swapped
    return frame[6:12] + mac + _IPV4 + _with_checksum(bytearray(header + addresses), 10) + message


def _packet_too_big(frame: bytes, mtu: int, mac: bytes) -> bytes | None:
    """The ICMPv6 error for a packet that is too big (RFC 4443, 3.2); None for multicast packets and invalid
    packets."""
    # Bytes 20, 38 and 54: next header, start of the destination, and ICMPv6 type (errors are below 128).
    if frame[0] & 1 or len(frame) < 54 or frame[38] == 0xFF or (frame[20] == _ICMPV6 and frame[54] < 128):
        return None
    addresses = frame[38:54] + frame[22:38]
    message = bytearray(struct.pack(">BBHI", 2, 0, 0, mtu) + frame[14 : 14 + _QUOTED_IPV6])
    pseudo = addresses + struct.pack(">II", len(message), _ICMPV6)
    struct.pack_into(">H", message, 2, checksum(pseudo + message))
    header = struct.pack(">IHBB", 6 << 28, len(message), _ICMPV6, _HOP_LIMIT)
    return frame[6:12] + mac + _IPV6 + header + addresses + bytes(message)


def _with_checksum(data: bytearray, at: int) -> bytes:
    data[at : at + 2] = b"\0\0"
    struct.pack_into(">H", data, at, checksum(data))
    return bytes(data)
