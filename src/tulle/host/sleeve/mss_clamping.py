"""Lowers the maximum segment size (MSS) that a TCP SYN announces, as routers do in front of a tunnel.

``end_to_end`` uses it, so that each TCP segment fits into one relayed datagram.

Frames begin with the TAP device's offload header, whose first byte has the flags. ``ip`` and ``tcp`` are the
offsets of those headers in the frame.
"""

import struct

from tulle.datapath.checksum import ones_sum
from tulle.host.sleeve.segmentation import network_header
from tulle.host.sleeve.vnet_header import NEEDS_CHECKSUM

_U16 = struct.Struct(">H")
_IPV4_HEADER, _IPV6_HEADER, _TCP_HEADER = 20, 40, 20
# Offsets of fields in their headers. Both header lengths have four bits, and count words of four bytes.
_IPV4_FRAGMENT_AT, _IPV4_PROTOCOL_AT, _IPV6_PROTOCOL_AT = 6, 9, 6
_TCP_LENGTH_AT, _TCP_FLAGS_AT, _TCP_CHECKSUM_AT = 12, 13, 16
_TCP = 6  # the IP protocol number
_SYN = 0x02  # a TCP flag
_FRAGMENT = 0x3FFF  # "more fragments", and the fragment offset
_END, _NOP, _MSS, _AUTHENTICATION = 0, 1, 2, 29  # kinds of TCP options


def clamp_mss(frame: memoryview, max_frame: int) -> None:
    """If this frame of the TAP device is a SYN, make its receiver send frames of at most ``max_frame`` bytes.

    ``max_frame`` includes all headers, even the TAP device's. Other frames stay as they are, including
    malformed frames.
    """
    tcp = _tcp_header(frame)
    if tcp is None or not frame[tcp + _TCP_FLAGS_AT] & _SYN:
        return
    header_length = (frame[tcp + _TCP_LENGTH_AT] >> 4) * 4
    options = frame[tcp + _TCP_HEADER : tcp + header_length]
    mss_at = _mss_offset(options)
    if mss_at is None:
        return
    (mss,) = _U16.unpack_from(options, mss_at)
    max_mss = max_frame - tcp - _TCP_HEADER
    if not 0 < max_mss < mss:
        return
    old_sum = ones_sum(options)
    _U16.pack_into(options, mss_at, max_mss)
    if frame[0] & NEEDS_CHECKSUM:  # the checksum is still partial, and does not cover the options yet
        return
    # The checksum is the negated sum of all words, so it rises by as much as the options' sum has fallen.
    (old_checksum,) = _U16.unpack_from(frame, tcp + _TCP_CHECKSUM_AT)
    _U16.pack_into(frame, tcp + _TCP_CHECKSUM_AT, (old_checksum + old_sum - ones_sum(options)) % 0xFFFF)


def _tcp_header(frame: memoryview) -> int | None:
    """The offset of a complete TCP header; None if there is none, for IP fragments, and behind IPv6 extension
    headers.
    """
    ip = network_header(frame)
    if ip is None:
        return None
    version = frame[ip] >> 4
    if version == 6:
        tcp, is_tcp = ip + _IPV6_HEADER, frame[ip + _IPV6_PROTOCOL_AT] == _TCP
    else:
        header_length = (frame[ip] & 0x0F) * 4
        tcp = ip + max(_IPV4_HEADER, header_length)
        is_tcp = frame[ip + _IPV4_PROTOCOL_AT] == _TCP
        if is_tcp and _U16.unpack_from(frame, ip + _IPV4_FRAGMENT_AT)[0] & _FRAGMENT:
            return None
    return tcp if is_tcp and tcp + _TCP_HEADER <= len(frame) else None


def _mss_offset(options: memoryview) -> int | None:
    """The offset of the MSS value; None if there is none, or if TCP-AO may have signed it.

    Each option has a kind (1 byte), its total length (1 byte) and a value, except ``_END`` and ``_NOP``.
    """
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
