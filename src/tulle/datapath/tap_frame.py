"""Encodes and decodes the *control frames* that pass between the daemon and the kernel on the TAP device.

Control frames are the heartbeats and echoes that test the kernel's tunnels. On the TAP device, their two MAC
addresses are replaced by a header that has the short ids ``dst`` and ``src``. ``layout.h`` has the same
definition for the eBPF programs.

Data frames to and from the sleeve also pass the TAP device. They have such a header before the whole frame,
and its first byte is ``DATA``.
"""

import struct
from enum import IntEnum
from functools import lru_cache
from ipaddress import IPv4Address

import msgspec

from tulle.datapath.tables import SHORT_IDS, ShortId
from tulle.errors import BadMessage

HEARTBEAT_ETHERTYPE = 0
ECHO_ETHERTYPE = 0x88B5
ETHERNET_HEADER = 14
DATA = 0x7A


class Delivery(IntEnum):
    """Where a control frame is sent; the values are those in the header.

    DIRECT: to the neighbour's own address. ROUTED: like data, also over relays.
    """

    DIRECT = 0x74
    ROUTED = 0x76


_HEADER = struct.Struct(">BBHH4s2xH")  # delivery, 0, dst, src, remote IP address, padding, ethertype


class ControlFrame(msgspec.Struct, frozen=True):
    """A control frame. ``remote_ip`` is set only on arrival; ``payload`` is what follows the ethertype."""

    dst: ShortId
    src: ShortId
    ethertype: int
    payload: bytes
    remote_ip: str = "0.0.0.0"
    delivery: Delivery = Delivery.DIRECT

    def encode(self) -> bytes:
        address = _packed(self.remote_ip)
        return _HEADER.pack(self.delivery, 0, self.dst, self.src, address, self.ethertype) + self.payload


def decode(data: bytes) -> ControlFrame:
    """Parse bytes from the TAP device. Raises BadMessage if they are not a control frame."""
    if len(data) < _HEADER.size:
        raise BadMessage("a frame from the TAP is too short")
    kind, _, dst, src, address, ethertype = _HEADER.unpack_from(data)
    try:
        delivery = Delivery(kind)
    except ValueError:
        raise BadMessage("a frame from the TAP is not ours") from None
    payload = data[_HEADER.size :]
    return ControlFrame(ShortId(dst), ShortId(src), ethertype, payload, _text(address), delivery)


@lru_cache(maxsize=SHORT_IDS)
def _packed(ip: str) -> bytes:
    return IPv4Address(ip).packed


@lru_cache(maxsize=SHORT_IDS)
def _text(packed: bytes) -> str:
    return str(IPv4Address(packed))
