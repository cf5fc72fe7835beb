"""Captures packets between two addresses on all interfaces of this network namespace.

`tulle trace` uses this to see how far its probes get. The addresses are always given as IPv4. A container's
IPv6 address ends with its IPv4 address, so for IPv6, only these last four bytes are compared.
"""

import socket
import time
from ipaddress import IPv4Address
from typing import NamedTuple

from tulle.host.sockets.readiness import ready_sockets
from tulle.host.sockets.socket_filter import DROP, EQUAL, LOAD_HALF, LOAD_WORD, RETURN, Instruction, attach

_ALL, _IP, _ARP, _IPV6 = 3, 0x0800, 0x0806, 0x86DD
_PROTOCOL = 0xFFFFF000
"""The special offset (``SKF_AD_PROTOCOL``) from which a filter loads a packet's EtherType."""
_LAYOUTS = {
    4: (
        (_IP, 12, 16),  # the source and the destination
        (_ARP, 14, 24),  # the sender and the requested address
    ),
    6: (
        (_IPV6, 8 + 12, 24 + 12),  # the source and the destination
        (_IPV6, 8 + 12, 48 + 12),  # a neighbour solicitation: the source and the requested address
    ),
}
"""The packets to capture for each IP version: the EtherType, and the offsets of two addresses from the end of
the Ethernet header. ``+ 12`` skips to the last four bytes of an IPv6 address.
"""
_CAPTURED_BYTES = 64  # up to the end of the last address in ``_LAYOUTS``
_MAX_PACKETS = 300
"""Limit for captured packets; more of a busy connection would show nothing new."""


class Sighting(NamedTuple):
    """A packet or neighbour request from ``source``, which an interface has sent
    (``leaving``) or received.
    """

    interface: str
    leaving: bool
    source: IPv4Address


def watch(address: IPv4Address, other: IPv4Address, seconds: float, version: int = 4) -> set[Sighting]:
    """Capture the packets between two addresses for ``seconds``, over this IP version. Raises OSError."""
    found: set[Sighting] = set()
    kind = socket.SOCK_DGRAM | socket.SOCK_CLOEXEC
    with socket.socket(socket.AF_PACKET, kind, socket.htons(_ALL)) as wire:
        attach(wire, _filter(address, other, version))
        until = time.monotonic() + seconds
        for _ in range(_MAX_PACKETS):
            if not ready_sockets([wire], until - time.monotonic()):
                break
            data, (interface, protocol, direction, *_) = wire.recvfrom(_CAPTURED_BYTES)
            # Compare the addresses again: the packet may have arrived before the filter was attached.
            for wanted, *offsets in _LAYOUTS[version]:
                source, target = (data[at : at + 4] for at in offsets)
                if protocol == wanted and {source, target} == {address.packed, other.packed}:
                    found.add(Sighting(interface, direction == socket.PACKET_OUTGOING, IPv4Address(source)))
    return found


def _filter(address: IPv4Address, other: IPv4Address, version: int) -> list[Instruction]:
    """A classic BPF program that accepts a packet if its source and destination are among these two."""
    # An instruction is (operation, instructions to skip if true, and if false, operand). A mismatch skips to
    # the next layout.
    code: list[Instruction] = []
    for protocol, source, destination in _LAYOUTS[version]:
        code += [
            (LOAD_HALF, 0, 0, _PROTOCOL),
            (EQUAL, 0, 7, protocol),
            (LOAD_WORD, 0, 0, source),
            (EQUAL, 1, 0, int(address)),
            (EQUAL, 0, 4, int(other)),
            (LOAD_WORD, 0, 0, destination),
            (EQUAL, 1, 0, int(address)),
            (EQUAL, 0, 1, int(other)),
            (RETURN, 0, 0, _CAPTURED_BYTES),
        ]
    return [*code, DROP]
