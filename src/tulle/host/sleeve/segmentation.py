"""Splits TCP and UDP *superframes* (GSO packets of up to 64 KB) into segments, as the kernel would.

Each segment gets a copy of the headers with its own lengths, sequence number, flags and checksums.
``packets`` makes ordinary Ethernet frames, for Weave Net peers and old kernels. ``Superframe.header`` also
lets ``sending`` cut a superframe into smaller superframes.

A frame of the TAP device has ``PREFIX`` bytes before its Ethernet header (``vnet_header``).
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

_TCP = 6
_FIN_AND_PSH, _CWR = 0x09, 0x80


class Superframe(msgspec.Struct, frozen=True):
    """The headers of a superframe, and the offsets of its parts from the start of the vnet header."""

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
        payload = transport + ((frame[transport + 12] >> 4) * 4 if is_tcp else _UDP_HEADER)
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

        The checksum stays partial: the sum of the pseudo header, with the new length.
        """
        headers = bytearray(self.headers)
        self._set_network(headers, start, end)
        length = end - start + self.payload - self.transport
        at = self.transport + (16 if self.is_tcp else 6)  # the checksum field
        before = self.size - self.transport
        # In ones' complement: subtract the old length, and add the new one.
        partial = _U16.unpack_from(headers, at)[0] + 0xFFFF - (before & 0xFFFF) + length
        _U16.pack_into(headers, at, partial % 0xFFFF or 0xFFFF)
        if self.is_tcp:
            self._set_tcp(headers, start, first=start == self.payload, last=end == self.size)
        else:
            _U16.pack_into(headers, self.transport + 4, length)
        # Correct ``hdr_len`` in the offload header. The kernel's value can include payload, and a TAP device
        # refuses a frame that is shorter than that value.
        headers[2:4] = min(self.payload - VNET.size, 0xFFFF).to_bytes(2, "little")
        if end - start <= self.gso_size:  # a single segment: clear ``gso_type`` and ``gso_size``
            headers[1] = 0
            headers[4:6] = b"\0\0"
        return headers

    def _set_network(self, headers: bytearray, start: int, end: int) -> None:
        at = self.network
        length = end - start + self.payload - at
        if headers[at] >> 4 == 6:
            _U16.pack_into(headers, at + 4, length - 40)
            return
        _U16.pack_into(headers, at + 2, length)
        number = _U16.unpack_from(headers, at + 4)[0] + (start - self.payload) // self.gso_size  # the IPv4 id
        _U16.pack_into(headers, at + 4, number & 0xFFFF)
        headers[at + 10 : at + 12] = b"\0\0"
        ip_header = headers[at : at + (headers[at] & 15) * 4]
        _U16.pack_into(headers, at + 10, checksum(ip_header))

    def _set_tcp(self, headers: bytearray, start: int, *, first: bool, last: bool) -> None:
        at = self.transport
        sequence = _U32.unpack_from(headers, at + 4)[0] + start - self.payload
        _U32.pack_into(headers, at + 4, sequence & 0xFFFFFFFF)
        headers[at + 13] &= ~(0 if last else _FIN_AND_PSH) & ~(0 if first else _CWR)


def network_header(frame: memoryview | bytearray) -> int | None:
    """The offset of the IP header, after VLAN tags; None if there is none."""
    at = PREFIX + ETHERNET - 2
    while at + 22 <= len(frame):
        ethertype = _U16.unpack_from(frame, at)[0]
        if ethertype in (_IPV4, _IPV6):
            return at + 2
        if ethertype != _VLAN:
            return None
        at += 4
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
    """``packets`` for TCP, three times as fast: the checksum of the common headers is computed once."""
    head = bytearray(found.headers[PREFIX:])
    ip, tcp = found.network - PREFIX, found.transport - PREFIX
    is_ipv4 = head[ip] >> 4 == 4
    (first_id,) = _U16.unpack_from(head, ip + 4)
    (sequence,) = _U32.unpack_from(head, tcp + 4)
    flags = head[tcp + 13]
    # Clear what differs between segments: sequence, flags and checksum; in IPv4, length, id and checksum.
    head[tcp + 4 : tcp + 8], head[tcp + 13], head[tcp + 16 : tcp + 18] = bytes(4), 0, bytes(2)
    if is_ipv4:
        head[ip + 2 : ip + 6], head[ip + 10 : ip + 12] = bytes(4), bytes(2)
    ip_sum = ones_sum(head[ip:tcp])
    addresses = head[ip + 12 : ip + 20] if is_ipv4 else head[ip + 8 : ip + 40]
    tcp_sum = _TCP + ones_sum(head[tcp:]) + ones_sum(addresses)
    for index, start in enumerate(range(found.payload, found.size, found.gso_size)):
        data = bytes(frame[start : start + found.gso_size])
        length = len(head) - ip + len(data)
        if is_ipv4:
            ip_id = first_id + index & 0xFFFF
            _U16_PAIR.pack_into(head, ip + 2, length, ip_id)
            _U16.pack_into(head, ip + 10, 0xFFFF - ((ip_sum + length + ip_id) % 0xFFFF or 0xFFFF))
        else:
            _U16.pack_into(head, ip + 4, length - 40)
        own_sequence = sequence + start - found.payload & 0xFFFFFFFF
        is_last = start + len(data) == found.size
        own_flags = flags & ~(0 if is_last else _FIN_AND_PSH) & ~(_CWR if index else 0)
        length += ip - tcp  # now the length of the TCP segment
        total = tcp_sum + length + (own_sequence >> 16) + (own_sequence & 0xFFFF) + own_flags + ones_sum(data)
        _U32.pack_into(head, tcp + 4, own_sequence)
        head[tcp + 13] = own_flags
        _U16.pack_into(head, tcp + 16, (0xFFFF - (total % 0xFFFF or 0xFFFF)) or 0xFFFF)
        yield bytes(head) + data


def _completed(frame: bytearray) -> bytes:
    """The Ethernet frame with a complete checksum."""
    offload = vnet_header.read_vnet(frame)
    if offload.flags & NEEDS_CHECKSUM:
        start = VNET.size + offload.checksum_start
        at = start + offload.checksum_offset
        if start >= PREFIX + ETHERNET and at + 2 <= len(frame):
            _U16.pack_into(frame, at, checksum(frame[start:]) or 0xFFFF)  # in UDP, zero means "no checksum"
    return bytes(frame[PREFIX:])
