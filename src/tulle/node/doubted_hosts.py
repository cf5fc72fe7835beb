"""Finds the hosts that may have failed although the topology still has a route to them.

A route ends when every neighbour of a host has reported the loss of its link. A neighbour whose daemon hangs
reports nothing, and must not hold up the failover of the whole cluster.
"""

import math

from tulle.datapath.tables import ShortId
from tulle.mesh.peername import PeerName
from tulle.node.parts import Parts
from tulle.node.versions import WITHOUT_EBPF

DELAY = 1.5
"""Seconds within which the other neighbours, or the host itself, normally report the same loss."""


class DoubtedHosts:
    """A doubt fails nobody over: it only starts probes over the remaining route. Times are monotonic."""

    def __init__(self, parts: Parts) -> None:
        self._mesh, self._versions, self._schedule = parts.mesh, parts.versions, parts.sleeve.schedule
        self._probe_from: dict[PeerName, float] = {}
        self.to_probe: dict[ShortId, PeerName] = {}
        self.due = math.inf
        """When to call ``update``, even without a change of the topology."""

    def update(self, now: float) -> None:
        start = now + DELAY + self._schedule.patience
        routes = self._mesh.routes  # the transports probe our own neighbours
        doubted = [host for host in routes.dropped_by_half() if routes.unicast.get(host, host) != host]
        self._probe_from = {host: self._probe_from.get(host, start) for host in doubted}
        self.due = min((at for at in self._probe_from.values() if at > now), default=math.inf)
        overdue = {host for host, at in self._probe_from.items() if at <= now and self._echoes_reach(host)}
        owners = self._mesh.short_ids.items() if overdue else ()
        self.to_probe = {ShortId(short_id): host for short_id, host in owners if host in overdue}

    def take_due(self, now: float) -> bool:
        """Whether ``update`` is due; True only once."""
        if now < self.due:
            return False
        self.due = math.inf
        return True

    def _echoes_reach(self, host: PeerName) -> bool:
        """Weave Net, which has no version, answers none. A host without eBPF does not even relay them."""
        if self._versions is None:
            return True
        versions = map(self._versions.version_of, self._mesh.peers())
        all_relay = not any(version.endswith(WITHOUT_EBPF) for version in versions)
        return all_relay and bool(self._versions.value_of(host))
