"""The eBPF maps of the kernel's DNS cache (``bpf/dns_cache.h``).

The daemon stores its answer for one container, name and record type. When that container repeats the query,
an eBPF program replies from the map, without the daemon. The daemon deletes answers before they can be wrong,
and sends heartbeats to show that it is still there to do so. An answer is also ignored if another host has
announced one of its addresses since the last heartbeat, because a new container may have that address. The
eBPF programs record these announcements (gratuitous ARP) in the map ``dns_announced``.
"""

import struct
import time
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address
from typing import Any, NamedTuple

from tulle.host.bpf.map import Codec, Layout, Map, number
from tulle.names.question import HEADER

MAX_ANSWERS = 16384
NAME_BYTES, MAX_ADDRESSES, RECORD_BYTES = 96, 16, 256
"""An answer is only cached within these limits: of its name, its addresses, and the bytes of all records."""

_KEY = struct.Struct(f"=I4s{NAME_BYTES}s4s4x")  # ``struct dns_key``
_VALUE = struct.Struct(f"=II8sHH4x{4 * MAX_ADDRESSES}s{2 * RECORD_BYTES}s")  # ``struct dns_answer``
_USED = struct.Struct("=4xI")  # its field ``used``
_PLAIN_HEADER = bytes.fromhex("000000000001000000000000")  # of a query with one question
_COMPLETE = b"\x84\x80"
"""The flags of an authoritative answer that is not truncated, and has no error."""


class CacheKey(NamedTuple):
    """A question of the container at the veth with this ``ifindex``.

    ``client`` is the container's packed IPv4 address. ``name`` is in DNS wire format and lower case.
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
    unpadded = name.rstrip(b"\0") + b"\0"  # in wire format, a name ends with one zero byte
    return CacheKey(ifindex, client, unpadded, rtype=int.from_bytes(type_and_class[:2]))


ANSWERS = Layout(
    "dns_answers",
    Codec(_KEY.size, _pack_key, _unpack_key),
    Codec[bytes](_VALUE.size, bytes, bytes),
)
HEARTBEAT = Layout("dns_heartbeat", number("I", int), number("Q", int))
DNS_CACHE_MAPS = ANSWERS.name, HEARTBEAT.name, "dns_announced"


class DnsCacheMaps:
    """Writes the cache, which at first has the previous daemon's answers. All methods raise OSError."""

    def __init__(self, open_map: Callable[[Layout[Any, Any]], Map[Any, Any]]) -> None:
        self._answers: Map[CacheKey, bytes] = open_map(ANSWERS)
        self._heartbeat: Map[int, int] = open_map(HEARTBEAT)

    def store(self, key: CacheKey, reply: bytes, addresses: Sequence[IPv4Address]) -> bool:
        """Store the reply to ``key.query``. ``addresses`` are the IPv4 addresses of the queried name.

        Returns False, and stores nothing, if the reply is an error or too long.
        """
        records = reply[len(key.query) :]
        fits = (
            len(key.name) <= NAME_BYTES and len(addresses) <= MAX_ADDRESSES and len(records) <= RECORD_BYTES
        )
        if not fits or reply[2:4] != _COMPLETE:
            return False
        # The header's counts of answer and authority records. An answer without addresses has an SOA record.
        count = reply[7] + reply[9]
        now = _boot_time()
        value = _VALUE.pack(
            now & 0xFFFFFFFF,  # a serial that differs for each write, so eBPF notices a concurrent write
            now // 10**9,  # the time of the last use, in seconds
            reply[2 : HEADER - 2],  # the header without its ID and its last count
            count,
            len(records) // (count or 1),  # the size of each record
            b"".join(address.packed for address in addresses),  # to look up in ``dns_announced``
            records * 2,  # the kernel rotates the records, and each rotation is one slice of this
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
        """Confirm that all stored answers are still valid.

        Without heartbeats, the kernel soon ignores them.
        """
        self._heartbeat.set(0, _boot_time())


def _boot_time() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)
