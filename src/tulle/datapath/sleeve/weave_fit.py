"""Decides how a sleeve path to a Weave Net peer handles a frame that may exceed its MTU.

Like a router, the sleeve sends the frame whole, fragments it, or returns an ICMP error to the sender. DF is
the IP flag "don't fragment". The rules follow Weave Net, with one addition: senders of IPv6 packets that are
too big receive an ICMP error.
"""

import struct
from typing import NamedTuple

from tulle.datapath.checksum import checksum
from tulle.datapath.sleeve.weave_packet import ETHERNET_HEADER

MIN_IPV6_MTU = 1280
"""IPv6 senders never need to send smaller packets than this."""

_IPV4, _IPV6 = b"\x08\x00", b"\x86\xdd"
_DONT_FRAGMENT, _MORE_FRAGMENTS = 0x4000, 0x2000
_OFFSET = 0x1FFF  # the rest of IPv4's flags field: the fragment's offset, in units of 8 bytes
_ICMP, _ICMPV6 = 1, 58
_ICMP_ERRORS = {3, 4, 5, 11, 12}  # the ICMP types that report errors
_UNREACHABLE, _NEEDS_FRAGMENTATION = 3, 4  # an ICMP type and its code
_TOO_BIG = 2  # an ICMPv6 type
_FIRST_ICMPV6_INFO = 128  # lower ICMPv6 types report errors
_IPV4_HEADER = 20  # bytes, without options
_GROUP_BIT = 1  # in the first byte of a MAC address: multicast or broadcast
_HOP_LIMIT = 64
_QUOTED_IPV6 = 1232
"""Bytes of the packet that are quoted in an ICMP error, which must fit into the smallest MTU itself."""

# Offsets in an IPv4 header, and in an ICMP message.
_LENGTH_AT, _FLAGS_AT, _CHECKSUM_AT = 2, 6, 10
_ICMP_CHECKSUM_AT = 2

# Positions in an Ethernet frame, whose IP header begins at ``_IP``.
_SOURCE_MAC, _ETHERTYPE = slice(6, 12), slice(12, 14)
_IP = ETHERNET_HEADER
_IPV4_PROTOCOL = _IP + 9
_IPV4_SOURCE, _IPV4_DESTINATION = slice(_IP + 12, _IP + 16), slice(_IP + 16, _IP + 20)
_IPV6_NEXT_HEADER = _IP + 6
_IPV6_SOURCE, _IPV6_DESTINATION = slice(_IP + 8, _IP + 24), slice(_IP + 24, _IP + 40)
_IPV6_PAYLOAD = _IP + 40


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
    ethertype = frame[_ETHERTYPE]
    if ethertype == _IPV4 and len(frame) >= _IP + _IPV4_HEADER:
        flags = frame[_IP + _FLAGS_AT] << 8  # they are in the field's high byte
        if flags & _DONT_FRAGMENT:
            if too_big:
                return FittedFrame([], df=True, answer=_fragmentation_needed(frame, mtu, mac))
            return FittedFrame([frame], df=True)
        if not fragments:  # the underlay cannot fragment the datagram, so fragment the packet in it
            return FittedFrame(fragmented(frame, mtu) if too_big else [frame], df=True)
    elif too_big and ethertype == _IPV6 and mtu >= MIN_IPV6_MTU:
        reply = _packet_too_big(frame, mtu, mac)
        if reply is not None:
            return FittedFrame([], df=True, answer=reply)
    return FittedFrame([frame], df=False)


def fragmented(frame: bytes, mtu: int) -> list[bytes]:
    """Split an IPv4 packet into fragments like a router. The result is empty if the packet is damaged."""
    header_size = (frame[_IP] & 0x0F) * 4  # the low four bits count 32-bit words
    (total,) = struct.unpack_from(">H", frame, _IP + _LENGTH_AT)
    start, end = _IP + header_size, _IP + total  # of the payload
    step = (mtu - header_size) // 8 * 8  # the payload of a fragment is a multiple of 8 bytes
    if header_size < _IPV4_HEADER or end > len(frame) or start >= end or step <= 0:
        return []
    (flags,) = struct.unpack_from(">H", frame, _IP + _FLAGS_AT)
    pieces = []
    for at in range(start, end, step):
        last = at + step >= end
        data = frame[at : min(at + step, end)]
        header = bytearray(frame[ETHERNET_HEADER:start])
        offset = (flags & _OFFSET) + (at - start) // 8
        # The packet may itself be a fragment, so its last piece keeps the packet's own flag.
        more = (flags & _MORE_FRAGMENTS) if last else _MORE_FRAGMENTS
        struct.pack_into(">H", header, _LENGTH_AT, header_size + len(data))
        struct.pack_into(">H", header, _FLAGS_AT, offset | more)
        pieces.append(frame[:ETHERNET_HEADER] + _with_checksum(header, _CHECKSUM_AT) + data)
    return pieces


def _fragmentation_needed(frame: bytes, mtu: int, mac: bytes) -> bytes | None:
    """The ICMP error for a packet with DF; None where RFC 1122, 3.2.2 forbids one."""
    header_size = (frame[_IP] & 0x0F) * 4
    (flags,) = struct.unpack_from(">H", frame, _IP + _FLAGS_AT)
    payload_at = _IP + header_size
    is_error = (
        frame[_IPV4_PROTOCOL] == _ICMP and len(frame) > payload_at and frame[payload_at] in _ICMP_ERRORS
    )
    is_multicast, is_later_fragment = frame[0] & _GROUP_BIT, flags & _OFFSET
    if is_multicast or is_later_fragment or is_error or header_size < _IPV4_HEADER:
        return None
    quoted = frame[_IP : payload_at + 8]  # the header, and 8 bytes of the payload
    icmp_header = struct.pack(">BBHHH", _UNREACHABLE, _NEEDS_FRAGMENTATION, 0, 0, mtu)
    message = _with_checksum(bytearray(icmp_header + quoted), _ICMP_CHECKSUM_AT)
    total = _IPV4_HEADER + len(message)
    # Version 4 with five words, type of service, length, id, flags, hop limit, protocol and checksum.
    header = struct.pack(">BBHHHBBH", 0x45, 0, total, 0, _DONT_FRAGMENT, _HOP_LIMIT, _ICMP, 0)
    addresses = frame[_IPV4_DESTINATION] + frame[_IPV4_SOURCE]  # swapped, for the reply
    ip_header = _with_checksum(bytearray(header + addresses), _CHECKSUM_AT)
    return frame[_SOURCE_MAC] + mac + _IPV4 + ip_header + message


def _packet_too_big(frame: bytes, mtu: int, mac: bytes) -> bytes | None:
    """The ICMPv6 error for a packet that is too big (RFC 4443, 3.2); None for multicast packets and invalid
    packets."""
    if frame[0] & _GROUP_BIT or len(frame) < _IPV6_PAYLOAD:
        return None
    is_multicast = frame[_IPV6_DESTINATION.start] == 0xFF
    if is_multicast:
        return None
    is_error = frame[_IPV6_NEXT_HEADER] == _ICMPV6 and frame[_IPV6_PAYLOAD] < _FIRST_ICMPV6_INFO
    if is_error:
        return None
    addresses = frame[_IPV6_DESTINATION] + frame[_IPV6_SOURCE]  # swapped, for the reply
    message = bytearray(struct.pack(">BBHI", _TOO_BIG, 0, 0, mtu) + frame[_IP : _IP + _QUOTED_IPV6])
    pseudo = addresses + struct.pack(">II", len(message), _ICMPV6)
    struct.pack_into(">H", message, _ICMP_CHECKSUM_AT, checksum(pseudo + message))
    header = struct.pack(">IHBB", 6 << 28, len(message), _ICMPV6, _HOP_LIMIT)  # 6: the IP version
    return frame[_SOURCE_MAC] + mac + _IPV6 + header + addresses + bytes(message)


def _with_checksum(data: bytearray, at: int) -> bytes:
    data[at : at + 2] = b"\0\0"
    struct.pack_into(">H", data, at, checksum(data))
    return bytes(data)
