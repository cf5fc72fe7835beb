"""Notices *stale routes*: routes that exist only because a hung daemon no longer reports the loss of its
links.

Normally both ends report the loss of a link. A host is *contradicted* if it still reports a working link that
the other end has reported as lost. If that lasts for ``DELAY``, two things happen:

- The contradicted host and its neighbours are asked for a heartbeat. This host closes its link to any of them
  that sends none.
- If the contradicted host has lost half of its links, it also gets echoes over its route, because failover
  cannot wait for the heartbeat's timeout.
"""

import math

from tulle.datapath.tables import ShortId
from tulle.instant import Instant
from tulle.mesh.mesh import Mesh
from tulle.mesh.peername import PeerName
from tulle.node.versions import PeerVersions

DELAY = 1.5
"""Seconds within which the other neighbours, or the host itself, normally report the same loss."""


class StaleRoutes:
    """Tracks the contradicted hosts. It declares no host failed: only the failure detector does, if the hosts
    in ``to_probe`` reply to no echoes.
    """

    def __init__(self, mesh: Mesh, versions: PeerVersions) -> None:
        self._mesh, self._versions = mesh, versions
        self._deadlines: dict[PeerName, float] = {}
        """For each contradicted host: when to request heartbeats."""
        self._overdue: set[PeerName] = set()
        """The hosts that were still contradicted at their deadline."""
        self.to_probe: dict[ShortId, PeerName] = {}  # the overdue hosts that must get echoes

    def update(self, now: Instant) -> None:
        """Find the contradicted hosts in the current topology, and choose which of them get echoes."""
        routes = self._mesh.routes
        deadline = now.mono + DELAY + self._mesh.load.extra_timeout  # which is 0 without overload
        contradicted = routes.unicast.keys() & routes.contradicted()  # only those that still have a route
        self._overdue &= contradicted
        self._deadlines = {host: self._deadlines.get(host, deadline) for host in contradicted - self._overdue}
        suspects = set(filter(self._needs_probes, self._overdue))
        if suspects and not self._all_handle_echoes():
            # Begin no new echoes, but continue the current ones. A host's version, which shows whether it
            # handles echoes, is unknown for a moment whenever its daemon restarts.
            suspects.intersection_update(self.to_probe.values())
        owners = self._mesh.short_ids.items() if suspects else ()
        self.to_probe = {ShortId(short_id): host for short_id, host in owners if host in suspects}

    def tick(self, now: Instant) -> bool:
        """Request the heartbeats that are due. Returns whether to call ``update``, to start echoes."""
        due = {host for host, deadline in self._deadlines.items() if now.mono >= deadline}
        for host in due:
            del self._deadlines[host]
        if not due:
            return False
        self._overdue |= due
        # Routes can avoid the link to a host before its heartbeat has timed out. That speeds up failover, but
        # loses some broadcasts if the daemon is only slow. So it applies only to the hosts that are due, and
        # to ``relays``: neighbours through which we reach a host that is not overdue.
        next_hops = self._mesh.routes.unicast
        relays = {via for host, via in next_hops.items() if host != via and host not in self._overdue}
        due_and_their_neighbours = due.union(*map(self._mesh.routes.neighbours_of, due))
        for host in sorted(due_and_their_neighbours):
            avoid_link_early = host in due or host in relays
            self._mesh.request_heartbeat(host, now, unless_heard_within=DELAY, bypass=avoid_link_early)
        return any(map(self._needs_probes, due))

    def next_deadline(self) -> float:
        return min(self._deadlines.values(), default=math.inf)

    def _needs_probes(self, host: PeerName) -> bool:
        """Whether a host has lost half of its links and is reached through a relay. The transports already
        probe our own neighbours.
        """
        routes = self._mesh.routes
        next_hop = routes.unicast.get(host, host)
        return next_hop != host and routes.has_lost_half(host)

    def _all_handle_echoes(self) -> bool:
        """Whether all hosts run the eBPF programs that handle echoes. Any of them may be on the route."""
        hosts = self._mesh.self_name, *self._mesh.routes.unicast
        return all(map(self._versions.has_ebpf, hosts))
