"""Splits TCP and UDP *superframes* (GSO packets of up to 64 KB) into segments, as the kernel would.

Each segment gets a copy of the headers with its own lengths, sequence number, flags and checksums.
``packets`` makes ordinary Ethernet frames, for Weave Net peers and old kernels. ``Superframe.header`` also
lets ``sending`` cut a superframe into smaller superframes.

The offsets in a ``Superframe`` count from the start of the TAP device's frame:

    | offload header | TAP header | Ethernet, VLAN tags | IP header | TCP or UDP header | payload |
    0            VNET.size      PREFIX               network    transport            payload    size

Checksums are built from ones' complement sums (RFC 1071). Such a sum is computed here as an ordinary sum,
which is then *folded* into 16 bits: ``total % 0xFFFF or 0xFFFF``. The expression is written out each time, to
save a call per packet. A checksum field has one of two values:

- A *complete* checksum is ``0xFFFF - folded``, over all the bytes that it covers.
- A *partial* checksum is the folded sum of only the pseudo header: addresses, protocol and length. The
  offload header then has ``NEEDS_CHECKSUM``, and the rest is added later.
"""

import struct
from collections.abc import Iterator

import msgspec

from tulle.datapath.checksum import checksum, ones_sum
from tulle.host.sleeve import vnet_header
from tulle.host.sleeve.vnet_header import ETHERNET, NEEDS_CHECKSUM, PREFIX, TCP4, TCP6, UDP, VNET

_IPV4, _IPV6, _VLAN = 0x0800, 0x86DD, 0x8100
_U16 = struct.Struct(">H")
_U16_PAIR = struct.Struct(">HH")
_U32 = struct.Struct(">I")
_TCP_HEADER, _UDP_HEADER = 20, 8
_IPV4_HEADER, _IPV6_HEADER = 20, 40
_MAX_PACKET_SIZE = 0xFFFF
"""Maximum size of an IP packet."""

_TCP = 6  # the protocol number
_FIN_AND_PSH = 0x09  # TCP flags that only the last segment keeps
_CWR = 0x80  # a TCP flag that only the first segment keeps
_ETHERTYPE_SIZE, _VLAN_TAG_SIZE = 2, 4
_ZERO_CHECKSUM = 0xFFFF
"""Replaces a complete checksum of 0, which UDP reads as "no checksum". Ones' complement makes them equal."""

# The offsets of fields in their headers. The first byte of an IP header has the version in its high four
# bits. In IPv4, its low four bits have the header's length in 32-bit words.
_IPV4_LENGTH_AT, _IPV4_ID_AT, _IPV4_CHECKSUM_AT, _IPV4_ADDRESSES_AT = 2, 4, 10, 12
_IPV6_LENGTH_AT, _IPV6_ADDRESSES_AT = 4, 8
_TCP_SEQUENCE_AT, _TCP_DATA_OFFSET_AT, _TCP_FLAGS_AT, _TCP_CHECKSUM_AT = 4, 12, 13, 16
_UDP_LENGTH_AT, _UDP_CHECKSUM_AT = 4, 6
_VNET_GSO_TYPE, _VNET_HEADER_LENGTH, _VNET_GSO_SIZE = 1, slice(2, 4), slice(4, 6)


class Superframe(msgspec.Struct, frozen=True):
    """The headers of a superframe, and the offsets of its parts."""

    headers: bytes
    is_tcp: bool
    network: int  # the IP header
    transport: int  # the TCP or UDP header
    payload: int  # the payload, and so the length of ``headers``
    size: int  # the end of the frame
    gso_size: int  # the bytes of payload in each segment

    @classmethod
    def read(cls, frame: memoryview | bytearray) -> Superframe | None:
        """Parse a frame of the TAP device; None unless it is a superframe that can be split.

        A container can forge the offload header, and the kernel checks no more than this method does.
        """
        size = len(frame)
        if size < PREFIX + ETHERNET:
            return None
        offload = vnet_header.read_vnet(frame)
        if offload.gso not in (TCP4, TCP6, UDP) or not offload.gso_size:
            return None
        is_tcp = offload.gso != UDP
        transport = VNET.size + offload.checksum_start
        if transport + _TCP_HEADER > size:
            return None
        # The high four bits of TCP's data offset are the header's length in 32-bit words.
        payload = transport + ((frame[transport + _TCP_DATA_OFFSET_AT] >> 4) * 4 if is_tcp else _UDP_HEADER)
        network = network_header(frame)
        if network is None or size - network > _MAX_PACKET_SIZE:
            return None
        min_ip_header = _IPV6_HEADER if frame[network] >> 4 == 6 else _IPV4_HEADER
        min_header = _TCP_HEADER if is_tcp else _UDP_HEADER
        if not (network + min_ip_header <= transport and transport + min_header <= payload < size):
            return None
        return cls(bytes(frame[:payload]), is_tcp, network, transport, payload, size, offload.gso_size)

    def header(self, start: int, end: int) -> bytearray:
        """The headers for the payload from offset ``start`` to ``end``: one segment, or several.

        The TCP or UDP checksum stays partial.
        """
        headers = bytearray(self.headers)
        self._set_network(headers, start, end)
        # The pseudo header has the length of the TCP or UDP packet, so replace that in the partial checksum.
        # In ones' complement, adding ``0xFFFF - x`` subtracts ``x``.
        old_length = self.size - self.transport
        length = (self.payload - self.transport) + (end - start)
        checksum_at = self.transport + (_TCP_CHECKSUM_AT if self.is_tcp else _UDP_CHECKSUM_AT)
        total = _U16.unpack_from(headers, checksum_at)[0] + (0xFFFF - (old_length & 0xFFFF)) + length
        folded = total % 0xFFFF or 0xFFFF
        _U16.pack_into(headers, checksum_at, folded)
        if self.is_tcp:
            self._set_tcp(headers, start, first=start == self.payload, last=end == self.size)
        else:
            _U16.pack_into(headers, self.transport + _UDP_LENGTH_AT, length)
        # Correct ``hdr_len`` in the offload header. The kernel's value can include payload, and a TAP device
        # refuses a frame that is shorter than that value.
        headers[_VNET_HEADER_LENGTH] = min(self.payload - VNET.size, 0xFFFF).to_bytes(2, "little")
        if end - start <= self.gso_size:  # a single segment is an ordinary frame
            headers[_VNET_GSO_TYPE] = 0
            headers[_VNET_GSO_SIZE] = b"\0\0"
        return headers

    def _set_network(self, headers: bytearray, start: int, end: int) -> None:
        """Set the length in the IP header, and in IPv4 also the id and the checksum."""
        ip = self.network
        ip_length = (self.payload - ip) + (end - start)
        if headers[ip] >> 4 == 6:  # IPv6's length excludes its fixed header
            _U16.pack_into(headers, ip + _IPV6_LENGTH_AT, ip_length - _IPV6_HEADER)
            return
        _U16.pack_into(headers, ip + _IPV4_LENGTH_AT, ip_length)
        earlier_segments = (start - self.payload) // self.gso_size
        ip_id = _U16.unpack_from(headers, ip + _IPV4_ID_AT)[0] + earlier_segments
        _U16.pack_into(headers, ip + _IPV4_ID_AT, ip_id & 0xFFFF)
        checksum_at, header_length = ip + _IPV4_CHECKSUM_AT, (headers[ip] & 0x0F) * 4
        headers[checksum_at : checksum_at + 2] = b"\0\0"
        _U16.pack_into(headers, checksum_at, checksum(headers[ip : ip + header_length]))

    def _set_tcp(self, headers: bytearray, start: int, *, first: bool, last: bool) -> None:
        """Set the sequence number and the flags."""
        sequence_at = self.transport + _TCP_SEQUENCE_AT
        sequence = _U32.unpack_from(headers, sequence_at)[0] + (start - self.payload)
        _U32.pack_into(headers, sequence_at, sequence & 0xFFFFFFFF)
        cleared_flags = (0 if last else _FIN_AND_PSH) | (0 if first else _CWR)
        headers[self.transport + _TCP_FLAGS_AT] &= ~cleared_flags


def network_header(frame: memoryview | bytearray) -> int | None:
    """The offset of the IP header, after VLAN tags; None if there is none."""
    ethertype_at = PREFIX + ETHERNET - _ETHERTYPE_SIZE
    while ethertype_at + _ETHERTYPE_SIZE + _IPV4_HEADER <= len(frame):
        ethertype = _U16.unpack_from(frame, ethertype_at)[0]
        if ethertype in (_IPV4, _IPV6):
            return ethertype_at + _ETHERTYPE_SIZE
        if ethertype != _VLAN:
            return None
        ethertype_at += _VLAN_TAG_SIZE
    return None


def packets(frame: memoryview | bytearray) -> Iterator[bytes]:
    """The Ethernet frames for a frame of the TAP device: split, with complete checksums.

    A frame that cannot be split is returned whole. A frame without a complete Ethernet header yields nothing.
    """
    size = len(frame)
    if size < PREFIX + ETHERNET:
        return
    found = Superframe.read(frame)
    if found is None:
        yield _completed(bytearray(frame))
        return
    if found.is_tcp:
        yield from _tcp_packets(found, frame)
        return
    for start in range(found.payload, size, found.gso_size):
        end = min(start + found.gso_size, size)
        yield _completed(found.header(start, end) + frame[start:end])


def _tcp_packets(found: Superframe, frame: memoryview | bytearray) -> Iterator[bytes]:
    """``packets`` for TCP, three times as fast: what all segments have in common is summed only once."""
    head = bytearray(found.headers[PREFIX:])  # from the Ethernet header on; rewritten for each segment
    ip, tcp = found.network - PREFIX, found.transport - PREFIX
    sequence_at, flags_at = tcp + _TCP_SEQUENCE_AT, tcp + _TCP_FLAGS_AT
    tcp_checksum_at = tcp + _TCP_CHECKSUM_AT
    is_ipv4 = head[ip] >> 4 == 4
    (first_id,) = _U16.unpack_from(head, ip + _IPV4_ID_AT)  # unused in IPv6
    (first_sequence,) = _U32.unpack_from(head, sequence_at)
    all_flags = head[flags_at]

    # Clear the fields that differ between segments, and sum the rest.
    _U32.pack_into(head, sequence_at, 0)
    head[flags_at] = 0
    _U16.pack_into(head, tcp_checksum_at, 0)
    if is_ipv4:
        _U16_PAIR.pack_into(head, ip + _IPV4_LENGTH_AT, 0, 0)  # the length, and the id after it
        _U16.pack_into(head, ip + _IPV4_CHECKSUM_AT, 0)
        addresses = head[ip + _IPV4_ADDRESSES_AT : ip + _IPV4_HEADER]
    else:
        addresses = head[ip + _IPV6_ADDRESSES_AT : ip + _IPV6_HEADER]
    common_ip_sum = ones_sum(head[ip:tcp])
    common_tcp_sum = _TCP + ones_sum(head[tcp:]) + ones_sum(addresses)

    # For each segment, write these fields, and add them to the sums.
    for index, start in enumerate(range(found.payload, found.size, found.gso_size)):
        data = bytes(frame[start : start + found.gso_size])
        ip_length = len(head) - ip + len(data)
        if is_ipv4:
            ip_id = (first_id + index) & 0xFFFF
            _U16_PAIR.pack_into(head, ip + _IPV4_LENGTH_AT, ip_length, ip_id)
            folded = (common_ip_sum + ip_length + ip_id) % 0xFFFF or 0xFFFF
            _U16.pack_into(head, ip + _IPV4_CHECKSUM_AT, 0xFFFF - folded)
        else:
            _U16.pack_into(head, ip + _IPV6_LENGTH_AT, ip_length - _IPV6_HEADER)
        tcp_length = ip_length - (tcp - ip)
        sequence = (first_sequence + start - found.payload) & 0xFFFFFFFF
        is_last = start + len(data) == found.size
        cleared_flags = (0 if is_last else _FIN_AND_PSH) | (0 if index == 0 else _CWR)
        flags = all_flags & ~cleared_flags
        _U32.pack_into(head, sequence_at, sequence)
        head[flags_at] = flags
        total = common_tcp_sum + tcp_length + (sequence >> 16) + (sequence & 0xFFFF) + flags + ones_sum(data)
        folded = total % 0xFFFF or 0xFFFF
        _U16.pack_into(head, tcp_checksum_at, (0xFFFF - folded) or _ZERO_CHECKSUM)
        yield bytes(head) + data


def _completed(frame: bytearray) -> bytes:
    """The Ethernet frame without the TAP device's headers. A partial checksum is completed."""
    offload = vnet_header.read_vnet(frame)
    if offload.flags & NEEDS_CHECKSUM:
        start = VNET.size + offload.checksum_start
        at = start + offload.checksum_offset
        if start >= PREFIX + ETHERNET and at + 2 <= len(frame):
            _U16.pack_into(frame, at, checksum(frame[start:]) or _ZERO_CHECKSUM)
    return bytes(frame[PREFIX:])
