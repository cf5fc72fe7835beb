"""Reads the eBPF counters of packets and bytes for each pair of sender and receiver (``pairs.h``).

The programs count each frame in the *flow cache*, a small array for each CPU with the recent pairs of MAC
addresses. When a cache entry is renewed or replaced, they move its counts to the map ``pairs``. So a pair's
total is the sum of its counts in ``pairs`` and in all flow caches.

These maps cannot be read at one instant. A count that moves from a cache to ``pairs`` during a reading may be
seen in both places. ``PairCounters`` detects that, and leaves the pair for the next reading.
"""

import struct
from typing import NamedTuple

import msgspec

from tulle.host.bpf.map import Codec, Layout, Map, PerCpuMap, number

ANY_GROUP = b"\x01" + bytes(5)
"""The ``Pair.target`` under which all broadcasts and multicast frames are counted."""

_MAX_FLOWS = 256
_KEY = struct.Struct("=6s2x6s2x")  # the MAC addresses of a ``Pair``
_VALUE = struct.Struct("=QQ4s4x")  # packets, bytes, and the sender's IPv4 address
_FLOW = struct.Struct("=24s24x4sIQ")
"""A flow cache entry: its identity (the pair, then the epoch in which it is valid), the sender's IPv4
address, packets and bytes.
"""


def _raw_bytes(size: int) -> Codec[bytes]:
    return Codec(size, bytes, bytes)


PAIRS = Layout("pairs", _raw_bytes(_KEY.size), _raw_bytes(_VALUE.size))
FLOWS = Layout("flow_cache", number("I", int), _raw_bytes(_FLOW.size * _MAX_FLOWS))


class Pair(NamedTuple):
    """The MAC addresses of a sender and a receiver."""

    source: bytes
    target: bytes


class PairTraffic(NamedTuple):
    """The traffic of one pair. ``size`` is in bytes. The IPv4 addresses are zeros if unknown."""

    packets: int
    size: int
    source_address: bytes
    target_address: bytes

    def plus(self, earlier: PairTraffic | None) -> PairTraffic:
        """This traffic, with the packets and bytes of ``earlier`` added."""
        if earlier is None:
            return self
        return self._replace(packets=self.packets + earlier.packets, size=self.size + earlier.size)


class _Count(NamedTuple):
    """A pair's packets and bytes, and its sender's IPv4 address (zeros if unknown)."""

    packets: int
    size: int
    address: bytes

    def plus(self, other: _Count) -> _Count:
        address = self.address if any(self.address) else other.address
        return _Count(self.packets + other.packets, self.size + other.size, address)


_NOTHING = _Count(0, 0, bytes(4))


class _Reading(msgspec.Struct, frozen=True):
    """The counters at one time. The keys are packed pairs (``_KEY``)."""

    saved: dict[bytes, bytes]  # the raw values in ``pairs``
    cached: dict[bytes, _Count]  # the sums over the flow caches of all CPUs

    def total(self, key: bytes) -> _Count:
        saved, cached = self.saved.get(key), self.cached.get(key, _NOTHING)
        return cached if saved is None else _Count(*_VALUE.unpack(saved)).plus(cached)

    def revert(self, key: bytes, before: _Reading) -> None:
        """Replace a pair's values by its values in the reading ``before``."""
        self.saved.pop(key, None)
        self.cached.pop(key, None)
        if key in before.saved:
            self.saved[key] = before.saved[key]
        if key in before.cached:
            self.cached[key] = before.cached[key]


class PairCounters:
    """Turns the kernel's cumulative counters into the traffic of each pair since the last reading."""

    def __init__(self, pairs: Map[bytes, bytes], flows: PerCpuMap[int, bytes]) -> None:
        self._pairs = pairs
        self._flows = flows
        self._before, _ = self._read()

    def new(self) -> dict[Pair, PairTraffic]:
        """The traffic since the last call or, at the first call, since this object was created."""
        before = self._before
        now, moved = self._read()
        # These counts may be doubled, so they wait for the next reading.
        for key in moved:
            now.revert(key, before)
        self._before = now
        changed = {key for key, value in now.saved.items() if value != before.saved.get(key)}
        found = {}
        for key in changed | now.cached.keys() | before.cached.keys():
            new, old = now.total(key), before.total(key)
            if new.packets > old.packets:  # the total falls if the kernel has evicted the pair
                pair = Pair(*_KEY.unpack(key))
                # Only senders' addresses are recorded, so the opposite direction has the target's address.
                opposite = now.total(_KEY.pack(pair.target, pair.source))
                found[pair] = PairTraffic(
                    new.packets - old.packets, new.size - old.size, new.address, opposite.address
                )
        return found

    def _read(self) -> tuple[_Reading, set[bytes]]:
        """Read all counts. Also returns the keys of the pairs whose counts may be doubled in this reading.

        The flow caches are read before and after ``pairs``. If an entry was replaced or renewed in between, a
        CPU has moved its counts to ``pairs``.
        """
        cache_before = self._cached()
        saved = dict(self._pairs.raw_items(_KEY.size, _VALUE.size))
        cache_after = self._cached()
        cached: dict[bytes, _Count] = {}
        moved = set()
        for before, after in zip(cache_before, cache_after, strict=True):
            identity, address, packets, size = before
            later_identity, _, later_packets, _ = after
            key = identity[: _KEY.size]  # the pair, without the epoch
            if packets:
                cached[key] = _Count(packets, size, address).plus(cached.get(key, _NOTHING))
            if later_identity != identity or later_packets < packets:  # the entry was replaced or renewed
                moved |= {key, later_identity[: _KEY.size]}
        return _Reading(saved, cached), moved

    def _cached(self) -> list[tuple[bytes, bytes, int, int]]:
        """All entries of all CPUs' flow caches, each with the fields of ``_FLOW``."""
        caches = self._flows.per_cpu(0)  # the value at key 0 is a CPU's whole cache
        return [entry for cache in caches for entry in _FLOW.iter_unpack(cache)]
