"""The messages that test a sleeve path between tulle peers.

A request may be padded, to test which sizes pass. The reply is never larger than the request, so it cannot be
used for amplification.
"""

import struct
from functools import lru_cache
from ipaddress import IPv6Address

import msgspec

from tulle.datapath.sleeve.commands import UdpAddress
from tulle.errors import BadMessage

_ASK, _ANSWER = 1, 2
_REPLY = struct.Struct(">BBIQQ16sH")  # type, 0, number, received, expected, IP address, port
_REQUEST = struct.Struct(">BBI?33x")  # type, here, number, is_trial, padding
assert _REQUEST.size == _REPLY.size


class ProbeRequest(msgspec.Struct, frozen=True):
    """A probe. ``here``: the sender's frames use the same two addresses as this probe.

    ``is_trial``: it tests an address that is not in use, so the receiver only replies.
    """

    number: int
    here: bool
    is_trial: bool = False

    def encode(self) -> bytes:
        """The message without padding."""
        return _REQUEST.pack(_ASK, self.here, self.number, self.is_trial)


class ProbeReply(msgspec.Struct, frozen=True):
    """The reply to the request with this number, which came from the address ``seen``.

    The counters let the requester compute its packet loss: since the path was opened, it has sent
    ``expected`` datagrams, of which ``received`` have arrived.
    """

    number: int
    seen: UdpAddress
    received: int
    expected: int

    def encode(self) -> bytes:
        """The message; IPv4 addresses are mapped to IPv6."""
        ip, port = self.seen
        return _REPLY.pack(_ANSWER, 0, self.number, self.received, self.expected, _packed(ip), port)


Message = ProbeRequest | ProbeReply


def decode(data: bytes) -> Message:
    """Parse a message, ignoring padding. Raises BadMessage."""
    if len(data) < _REPLY.size:
        raise BadMessage("a message of a path is too short")
    if data[0] == _ASK:
        _, here, number, is_trial = _REQUEST.unpack_from(data)
        return ProbeRequest(number, bool(here), is_trial)
    if data[0] == _ANSWER:
        _, _, number, received, expected, packed, port = _REPLY.unpack_from(data)
        return ProbeReply(number, UdpAddress(_address(packed), port), received, expected)
    raise BadMessage("this is no message of a path")


@lru_cache(maxsize=1024)
def _packed(ip: str) -> bytes:
    return IPv6Address(ip if ":" in ip else f"::ffff:{ip}").packed


@lru_cache(maxsize=1024)
def _address(packed: bytes) -> str:
    address = IPv6Address(packed)
    return str(address.ipv4_mapped or address)
