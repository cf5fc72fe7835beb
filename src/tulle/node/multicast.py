"""Keeps multicast frames away from hosts that have no listener for their group.

Hosts gossip the groups that their containers have joined. Multicast follows the sender's broadcast tree,
without the branches that have no listener.
"""

import math
from collections.abc import Sequence

from tulle.datapath.multicast.channel import GroupChannel
from tulle.datapath.multicast.pruning import GroupTables, prune
from tulle.datapath.outages import Outage
from tulle.datapath.tables import ShortId, Tables
from tulle.instant import Instant
from tulle.mesh.mesh import Mesh

MIN_INTERVAL = 0.05
"""Minimum seconds between two computations after hosts join or leave groups. A change of the broadcast trees
applies immediately.
"""

INTERVAL_PER_BRANCH = 50e-6
"""Additional seconds for each branch, to limit the load on a host with hundreds of neighbours."""

MAX_INTERVAL = 0.5
"""Maximum seconds: a join must take effect within one second."""


class Multicast:
    """Owns the gossip channel for groups, and computes the kernel's pruning tables at a limited rate."""

    def __init__(self, mesh: Mesh) -> None:
        self.channel = GroupChannel(mesh.self_name)
        self.channel.known_peers(mesh.peers())
        mesh.add_channel(self.channel)
        self._mesh = mesh
        # The inputs of the last computation: the forwarding tables, and the channel's change counter.
        self._input_tables: Tables | None = None
        self._input_generation = 0
        self._due = -math.inf  # the earliest time at which changed groups cause the next computation
        self._last_result: GroupTables | None = None

    def prune(self, tables: Tables, outages: Sequence[Outage], now: Instant) -> GroupTables | None:
        """Compute which branches of the broadcast trees in ``tables`` get each group's frames.

        Returns None if the result is unchanged, or the computation is not due yet. ``outages``: the hosts
        whose daemon is down, but whose kernel still forwards.
        """
        if tables is self._input_tables and not self._is_due(now):
            return None
        self._input_tables, self._input_generation = tables, self.channel.generation
        mesh = self._mesh
        live = {*mesh.routes.unicast, mesh.self_name}
        owners = {ShortId(short_id): name for short_id, name in mesh.short_ids.items() if name in live}
        pruned = prune(tables, owners, mesh.routes.trees, outages, self.channel.interests)
        self._due = now.mono + min(MIN_INTERVAL + INTERVAL_PER_BRANCH * len(pruned.branches), MAX_INTERVAL)
        if pruned == self._last_result:
            return None
        self._last_result = pruned
        return pruned

    def next_deadline(self) -> float:
        stale = self._input_generation != self.channel.generation
        return min(self.channel.next_deadline(), self._due if stale else math.inf)

    def _is_due(self, now: Instant) -> bool:
        return self._input_generation != self.channel.generation and now.mono >= self._due
