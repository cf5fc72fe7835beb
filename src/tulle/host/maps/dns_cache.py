"""The eBPF maps from which the kernel repeats the daemon's DNS answers (``bpf/dns_cache.h``)."""

import struct
import time
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address
from typing import Any, NamedTuple

from tulle.host.bpf.map import Codec, Layout, Map, number
from tulle.names.question import HEADER

MAX_ANSWERS = 16384
NAME_BYTES, MAX_ADDRESSES, RECORD_BYTES = 96, 16, 256
"""Limits for an answer that the kernel can repeat."""

_KEY = struct.Struct(f"=I4s{NAME_BYTES}s4s4x")
_VALUE = struct.Struct(f"=II8sHH4x{4 * MAX_ADDRESSES}s{2 * RECORD_BYTES}s")
_USED = struct.Struct("=4xI")
_PLAIN_HEADER = bytes.fromhex("000000000001000000000000")
_COMPLETE = b"\x84\x80"
"""The flags of an authoritative answer that is not truncated, and has no error."""


class CacheKey(NamedTuple):
    """A question of the container at the veth with this ``ifindex``.

    ``client`` is its packed address, and ``name`` is in wire form and lower case.
    """

    ifindex: int
    client: bytes
    name: bytes
    rtype: int

    @property
    def query(self) -> bytes:
        """The plainest query with this question: no flags and no EDNS."""
        return _PLAIN_HEADER + self.name + _type_and_class(self.rtype)


def _type_and_class(rtype: int) -> bytes:
    return rtype.to_bytes(2) + b"\0\1"


def _pack_key(key: CacheKey) -> bytes:
    return _KEY.pack(key.ifindex, key.client, key.name, _type_and_class(key.rtype))


def _unpack_key(raw: bytes) -> CacheKey:
    ifindex, client, name, type_and_class = _KEY.unpack(raw)
    return CacheKey(ifindex, client, name.rstrip(b"\0") + b"\0", int.from_bytes(type_and_class[:2]))


ANSWERS = Layout(
    "dns_answers",
    Codec(_KEY.size, _pack_key, _unpack_key),
    Codec[bytes](_VALUE.size, bytes, bytes),
)
HEARTBEAT = Layout("dns_heartbeat", number("I", int), number("Q", int))
DNS_CACHE_MAPS = ANSWERS.name, HEARTBEAT.name, "dns_announced"


class DnsCacheMaps:
    """At first the maps have the content of the previous daemon. All methods raise OSError."""

    def __init__(self, open_map: Callable[[Layout[Any, Any]], Map[Any, Any]]) -> None:
        self._answers: Map[CacheKey, bytes] = open_map(ANSWERS)
        self._heartbeat: Map[int, int] = open_map(HEARTBEAT)

    def store(self, key: CacheKey, reply: bytes, addresses: Sequence[IPv4Address]) -> bool:
        """Store the reply to ``key.query``, for a name with these addresses. Returns False if the reply is an
        error or too long."""
        records = reply[len(key.query) :]
        fits = (
            len(key.name) <= NAME_BYTES and len(addresses) <= MAX_ADDRESSES and len(records) <= RECORD_BYTES
        )
        if not fits or reply[2:4] != _COMPLETE:
            return False
        count = reply[7] + reply[9]  # addresses, or the SOA record of an answer without them
        now = _boot_time()
        value = _VALUE.pack(
            now & 0xFFFFFFFF,  # the serial number
            now // 10**9,
            reply[2 : HEADER - 2],
            count,
            len(records) // (count or 1),
            b"".join(address.packed for address in addresses),
            records * 2,
        )
        self._answers.set(key, value)
        return True

    def delete(self, key: CacheKey) -> None:
        self._answers.delete(key)

    def idle_seconds(self) -> dict[CacheKey, int]:
        """For each stored answer, the time since it was last stored or used."""
        now = _boot_time() // 10**9
        return {key: now - _USED.unpack_from(value)[0] for key, value in self._answers.items()}

    def send_heartbeat(self) -> None:
        """Vouch for all stored answers. Without heartbeats, the kernel soon stops using them."""
        self._heartbeat.set(0, _boot_time())


def _boot_time() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)
