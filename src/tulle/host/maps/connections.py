"""The connection table of the eBPF programs (``bpf/connections.h``).

The programs maintain it alone. The daemon writes to it once, during an upgrade (``upgrade/from_0_6.py``).
"""

import struct
import time

from tulle.host.bpf.layout import TICK_SECONDS
from tulle.host.bpf.map import RawMap

MAX_CONNECTIONS = 262144
TRACKED, EXPIRY_QUEUE = "tracked", "expiry_queue"

KEY = struct.Struct("=16s8s2s2sI")
"""Outside address, MAC address of the container, outside port, container port, protocol."""
VALUE = struct.Struct("=IIHH2sBB8x")
"""Ticks of the first and last packet, host, former host, client port, TCP flags of both directions."""
_NO_HOST, _ACK = 0xFFFF, 0x10


def add_established(tracked: RawMap, expiry_queue: RawMap, key: bytes, peer: int) -> None:
    """Add an inbound connection that is not in the table. Raises OSError."""
    _, _, client_port, _, _ = KEY.unpack(key)
    now = int(time.clock_gettime(time.CLOCK_MONOTONIC) / TICK_SECONDS)
    tracked.set_raw(key, VALUE.pack(0, now, peer, _NO_HOST, client_port, _ACK, _ACK))
    expiry_queue.set_raw(None, key)
