"""The housekeeping after changes of the topology: notifies the node, removes unreachable peers, and resolves
conflicts of short ids.
"""

import math
from collections.abc import Callable
from random import Random

from tulle.instant import Instant
from tulle.mesh.load import Load
from tulle.mesh.mesh_events import Log, MeshEvent, PeersGone, ShortIdChanged, TopologyChanged
from tulle.mesh.outages import RECONNECT
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import Topology

ANNOUNCE_SECONDS = 0.1
"""Changes within this time cause one TopologyChanged event."""


class TopologyMaintenance:
    """Resolves a conflict of short ids immediately after a change, and does the rest with two timers.

    - The ``TopologyChanged`` event is rate-limited, and more strictly while this host is overloaded.
    - Unreachable peers are removed only ``RECONNECT`` seconds after a change, because connections often
      return immediately.
    """

    def __init__(
        self, topology: Topology, load: Load, rng: Random, emit: Callable[[MeshEvent], None]
    ) -> None:
        self._topology = topology
        self._rng = rng
        self._emit = emit
        self._load = load
        self._announce_at = math.inf  # when to emit ``TopologyChanged``
        self._announced_at = -math.inf
        self._garbage_at = math.inf  # when to remove the unreachable peers

    def next_deadline(self) -> float:
        return min(self._announce_at, self._garbage_at)

    def changed(self, now: Instant) -> bool:
        """The topology has changed. Returns whether our short id was replaced."""
        self._garbage_at = min(self._garbage_at, now.mono + RECONNECT)
        self._schedule_announcement(now)
        self._announce(now)
        return self.replace_taken_short_id()

    def tick(self, now: Instant) -> tuple[PeerName, ...]:
        """Do what is due. Returns the peers that were removed."""
        gone: tuple[PeerName, ...] = ()
        if now.mono >= self._garbage_at:
            self._garbage_at = math.inf
            gone = self._topology.collect_garbage()
            if gone:
                self._emit(PeersGone(gone))
                self._schedule_announcement(now)
        self._announce(now)
        return gone

    def replace_taken_short_id(self) -> bool:
        """Choose a new short id if another peer owns ours. Returns whether that was necessary.

        If no short id is free, ours stays, and we try again when peers are removed.
        """
        me = self._topology.me
        short_ids = self._topology.short_ids
        if me.short_id is None or short_ids.owners[me.short_id] == me.name:
            return False
        chosen = short_ids.choose(self._rng)
        if chosen is None:
            return False
        self._emit(Log("info", f"our short id {me.short_id} belongs to another peer; ours is {chosen} now"))
        self._topology.set_short_id(chosen)
        self._emit(ShortIdChanged(chosen))
        return True

    def _schedule_announcement(self, now: Instant) -> None:
        allowed_at = self._announced_at + max(ANNOUNCE_SECONDS, self._load.batch_interval)
        self._announce_at = min(self._announce_at, max(now.mono, allowed_at))

    def _announce(self, now: Instant) -> None:
        """Tell the node, if that is due. Nothing is sent to other hosts."""
        if now.mono >= self._announce_at:
            self._announce_at = math.inf
            self._announced_at = now.mono
            self._emit(TopologyChanged())
