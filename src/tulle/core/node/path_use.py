"""Finds out which kernel paths carry traffic, so that only those get full-size probes every second.

The daemon sees no frames of the kernel's data path, so it reads the byte counters of the routes.
"""

import math
from collections.abc import Callable

from tulle.datapath.echo import INTERVAL
from tulle.datapath.tables import ShortId, Tables, TransportKind
from tulle.host.bpf.layout import Traffic

LARGE_PACKET = 1000
"""Bytes after which a route counts as used. A few small packets, such as ARP, do not depend on the MTU."""


class PathUse:
    """``traffic`` returns the kernel's counters for a peer. Times are monotonic seconds."""

    def __init__(self, traffic: Callable[[ShortId], Traffic]) -> None:
        self._traffic = traffic
        self._next_hops: dict[ShortId, str] = {}
        self._bytes_at_last_use: dict[ShortId, int] = {}
        self._next_poll = -math.inf

    def set_tables(self, tables: Tables) -> None:
        """Follow the routes of these tables that begin with a kernel transport."""
        self._next_hops = {
            peer: hop.remote_ip for peer, hop in tables.routes.items() if hop.transport is TransportKind.VXLAN
        }

    def poll(self, now: float) -> set[str]:
        """The addresses of the next hops that were used since the last poll. Call it as often as you like."""
        if now < self._next_poll:
            return set()
        self._next_poll = now + 0.9 * INTERVAL  # not a whole one: the probes' timer may be a little early
        used = set()
        for peer, next_hop in self._next_hops.items():
            traffic = self._traffic(peer)
            total = traffic.tx_bytes + traffic.rx_bytes + traffic.relay_bytes
            if abs(total - self._bytes_at_last_use.get(peer, 0)) >= LARGE_PACKET:  # counters may restart
                self._bytes_at_last_use[peer] = total
                used.add(next_hop)
        return used
