"""The layout of the eBPF map that lists, for each quarantined container, the hosts that it may reach.

A container with a reused address is quarantined: it may reach only hosts that have forgotten the address's
previous holder. See ``quarantine.h`` and ``features/quarantine``.
"""

from collections.abc import Mapping

from tulle.datapath.tables import SHORT_IDS
from tulle.host.bpf.layout import MAC
from tulle.host.bpf.map import Codec, Layout

AllowedPeers = Mapping[bytes, frozenset[int]]
"""The short ids of the hosts that each quarantined MAC address may reach."""

_SIZE = SHORT_IDS // 8  # a value has one bit for each short id


def _pack(short_ids: frozenset[int]) -> bytes:
    return sum(1 << short_id for short_id in short_ids).to_bytes(_SIZE, "little")


def _unpack(raw: bytes) -> frozenset[int]:
    bits = int.from_bytes(raw, "little")
    return frozenset(short_id for short_id in range(bits.bit_length()) if bits >> short_id & 1)


QUARANTINE = Layout("quarantine", MAC, Codec(_SIZE, _pack, _unpack))
