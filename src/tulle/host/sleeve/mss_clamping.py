"""Lowers the maximum segment size (MSS) that a TCP SYN announces, as routers do in front of a tunnel.

``end_to_end`` uses it, so that each TCP segment fits into one relayed datagram.

Frames begin with the TAP device's offload header, whose first byte has the flags. In a TCP header, byte 12
has the header length, byte 13 the flags, and the checksum is at 16.
"""

import struct

from tulle.datapath.checksum import ones_sum
from tulle.host.sleeve.segmentation import network_header
from tulle.host.sleeve.vnet_header import NEEDS_CHECKSUM

_U16 = struct.Struct(">H")
_IPV4_HEADER, _IPV6_HEADER, _TCP_HEADER = 20, 40, 20
_TCP, _SYN = 6, 0x02
_FRAGMENT = 0x3FFF  # "more fragments", and the fragment offset
_END, _NOP, _MSS, _AUTHENTICATION = 0, 1, 2, 29  # kinds of TCP options


def clamp_mss(frame: memoryview, max_frame: int) -> None:
    """If this frame of the TAP device is a SYN, make its receiver send frames of at most ``max_frame`` bytes.

    Other frames stay as they are, including malformed frames.
    """
    tcp = _tcp_header(frame)
    if tcp is None or not frame[tcp + 13] & _SYN:
        return
    options = frame[tcp + _TCP_HEADER : tcp + (frame[tcp + 12] >> 4) * 4]
    at, limit = _mss_offset(options), max_frame - tcp - _TCP_HEADER
    if at is None or not 0 < limit < _U16.unpack_from(options, at)[0]:
        return
    before = ones_sum(options)
    _U16.pack_into(options, at, limit)
    if not frame[0] & NEEDS_CHECKSUM:  # a partial checksum covers only the pseudo header
        checksum = _U16.unpack_from(frame, tcp + 16)[0] + before - ones_sum(options)
        _U16.pack_into(frame, tcp + 16, checksum % 0xFFFF)


def _tcp_header(frame: memoryview) -> int | None:
    """The offset of a complete TCP header; None if there is none, for IP fragments, and behind IPv6 extension
    headers.
    """
    ip = network_header(frame)
    if ip is None:
        return None
    if frame[ip] >> 4 == 6:
        tcp, is_tcp = ip + _IPV6_HEADER, frame[ip + 6] == _TCP
    else:
        tcp = ip + max(_IPV4_HEADER, (frame[ip] & 15) * 4)
        is_tcp = frame[ip + 9] == _TCP and not _U16.unpack_from(frame, ip + 6)[0] & _FRAGMENT
    return tcp if is_tcp and tcp + _TCP_HEADER <= len(frame) else None


def _mss_offset(options: memoryview) -> int | None:
    """The offset of the MSS value; None if there is none, or if TCP-AO may have signed it."""
    at, found = 0, None
    while at + 1 < len(options) and (kind := options[at]) != _END:
        if kind == _NOP:
            at += 1
            continue
        length = options[at + 1]
        if kind == _AUTHENTICATION or not 2 <= length <= len(options) - at:
            return None
        if kind == _MSS and length == 4:
            found = at + 2
        at += length
    return found
