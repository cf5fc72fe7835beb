"""Finds the hosts that may have failed although the topology still has a route to them.

A route ends when every neighbour of a host has reported the loss of its link. A neighbour whose daemon hangs
reports nothing, and must not hold up the failover of the whole cluster.
"""

import math

from tulle.datapath.probe_schedule import ProbeSchedule
from tulle.datapath.tables import ShortId
from tulle.mesh.mesh import Mesh
from tulle.mesh.peername import PeerName
from tulle.node.versions import PeerVersions

DELAY = 1.5
"""Seconds within which the other neighbours, or the host itself, normally report the same loss."""


class StaleRoutes:
    """Fails nobody over: it only chooses the hosts to probe over their routes. Times are monotonic."""

    def __init__(self, mesh: Mesh, versions: PeerVersions | None, schedule: ProbeSchedule) -> None:
        self._mesh, self._versions, self._schedule = mesh, versions, schedule
        self._probe_from: dict[PeerName, float] = {}
        self.to_probe: dict[ShortId, PeerName] = {}
        self.due = math.inf
        """When to call ``update``, even without a change of the topology."""

    def update(self, now: float) -> None:
        start = now + DELAY + self._schedule.patience
        routes = self._mesh.routes  # the transports probe our own neighbours
        suspects = [host for host in routes.dropped_by_half() if routes.unicast.get(host, host) != host]
        self._probe_from = {host: self._probe_from.get(host, start) for host in suspects}
        self.due = min((at for at in self._probe_from.values() if at > now), default=math.inf)
        overdue = {host for host, at in self._probe_from.items() if at <= now}
        if overdue and not self._all_handle_echoes():
            # Probes that have begun continue: a daemon that restarts lacks a version for a moment.
            overdue.intersection_update(self.to_probe.values())
        owners = self._mesh.short_ids.items() if overdue else ()
        self.to_probe = {ShortId(short_id): host for short_id, host in owners if host in overdue}

    def take_due(self, now: float) -> bool:
        """Whether ``update`` is due; True only once."""
        if now < self.due:
            return False
        self.due = math.inf
        return True

    def _all_handle_echoes(self) -> bool:
        """Any host may be on the route of an echo or of its reply."""
        hosts = self._mesh.self_name, *self._mesh.routes.unicast
        return self._versions is None or all(map(self._versions.has_ebpf, hosts))
