"""Finds out which other hosts get container traffic, so that the node probes those paths more often and keeps
connections to those hosts.

The daemon does not see the frames of the kernel's data path, so it polls. The data path marks each host with
which it exchanges frames, and only the counters of marked hosts are read. So an idle host reads one map entry
per second, whatever the size of the cluster.
"""

import math
from collections.abc import Callable

from tulle.datapath.probe_schedule import INTERVAL
from tulle.datapath.tables import ShortId
from tulle.datapath.traffic_report import TrafficReport
from tulle.host.bpf.layout import PeerUse
from tulle.host.userspace.path import DataPath

LARGE_PACKET = 1000
"""Traffic with a host is *bulk* once it adds up to this many bytes. Only bulk traffic can depend on the MTU,
unlike a few small packets such as ARP."""


class PathUse:
    """Polls the data path for traffic. Times are monotonic seconds.

    ``data_path`` returns the current data path, because a repair can replace it.
    """

    def __init__(self, data_path: Callable[[], DataPath]) -> None:
        self._data_path = data_path
        # Each peer's byte count when it last had bulk traffic.
        self._bytes: dict[ShortId, int] = {}
        self._bulk: frozenset[ShortId] = frozenset()  # the peers with bulk traffic at the last poll
        self._next_poll = -math.inf

    def poll(self, now: float) -> TrafficReport | None:
        """The traffic since the last poll, if any. Call it as often as you like."""
        if now < self._next_poll:
            return None
        self._next_poll = now + INTERVAL / 2  # twice per probe interval: calls are not aligned with probes
        marks = self._data_path().take_peer_use()
        # A cached flow renews its mark only every few seconds, so also check the peers of the last poll.
        self._bulk = frozenset(filter(self._has_carried_bulk, self._bulk | marks.keys()))
        partners = frozenset(peer for peer, use in marks.items() if PeerUse.OWN_UNICAST in use)
        return TrafficReport(partners, self._bulk) if partners or self._bulk else None

    def _has_carried_bulk(self, peer: ShortId) -> bool:
        traffic = self._data_path().traffic(peer)
        total = traffic.tx_bytes + traffic.rx_bytes + traffic.relay_bytes
        if abs(total - self._bytes.get(peer, 0)) < LARGE_PACKET:  # ``abs``: counters may restart
            return False
        self._bytes[peer] = total
        return True
