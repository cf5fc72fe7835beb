"""Decides which paths are probed every second, so that the cost of an idle cluster does not grow with the
number of links.

Each host has three *monitors*, neighbours that probe it every second. To choose them, all hosts sort the
peers on the same ``RINGS`` hash rings, and take a host's successor on each ring. Paths that carry traffic are
probed every second too.

All other paths are *idle*, and are probed rarely. But an idle path is probed immediately after any of these
signs of a failure:

- A *suspicion* arrives: a monitor tells a host's other neighbours that the host has missed a probe.
- The host at the other end has lost a link.
- This host has lost a link.

So all links of a failed host leave the topology together, and ``routing`` finds that no route to it is left.
"""

import math
from collections.abc import Iterable, Set

from tulle.datapath.probe_schedule import INTERVAL, ProbeSchedule
from tulle.instant import Instant
from tulle.mesh.mesh import Mesh
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.rings import RINGS, successors
from tulle.node.suspicions import Suspicions
from tulle.node.transports import Transports

IN_USE_FOR = 10.0
"""Seconds after its last frame for which a path is in use."""


class Monitoring:
    """Tells the ``transports`` which peers to probe every second, and sends and handles suspicions."""

    def __init__(self, mesh: Mesh, transports: Transports, schedule: ProbeSchedule) -> None:
        self._mesh = mesh
        self._transports = transports
        self._schedule = schedule
        self._suspicions = Suspicions(mesh)
        mesh.add_channel(self._suspicions)
        self._neighbours_of: dict[PeerName, set[PeerName]] = {}
        """For each of our neighbours, the hosts to which it has working links."""
        self._monitored: set[PeerName] = set()  # the hosts whose monitor this host is
        self._missed: set[PeerName] = set()  # peers that missed a probe since the last ``check_suspects``
        self._in_use_until: dict[PeerName, float] = {}
        self._next_round = math.inf  # the time of the next round of probes

    def topology_changed(self, now: Instant) -> None:
        """Choose the monitored hosts again, and probe the hosts that may have failed."""
        mesh, before = self._mesh, self._neighbours_of
        self._neighbours_of = {peer: mesh.routes.neighbours_of(peer) for peer in mesh.neighbours}
        # Weave Net sends no suspicions, and expects our probes.
        weave_net = mesh.neighbours_without(Suspicions.name)
        self._monitored = weave_net | {
            peer for peer in self._neighbours_of if self._is_monitor_of(peer, weave_net)
        }
        if self._monitors_all:  # also the peers with only a direct path, which the topology does not show
            self._monitored |= mesh.peers().keys()
        self._apply(now)
        lost_a_link = [
            peer for peer, after in self._neighbours_of.items() if peer in before and before[peer] - after
        ]
        self._check(lost_a_link, now)
        self._next_round = self._schedule.next_round(now.mono) if len(mesh.peers()) > 1 else math.inf

    def used(self, next_hops: Set[PeerName], now: Instant) -> None:
        """The paths to these peers carry traffic."""
        were_idle = next_hops - self._in_use_until.keys()
        self._in_use_until |= dict.fromkeys(next_hops, now.mono + IN_USE_FOR)
        if were_idle:
            self._apply(now)

    def probe_missed(self, peer: PeerName) -> None:
        """A reply from this neighbour is overdue. ``check_suspects`` must follow."""
        self._missed.add(peer)

    def check_all(self, now: Instant) -> None:
        """Probe all neighbours now, even those with an idle path."""
        self._check(self._neighbours_of, now)

    def check_suspects(self, now: Instant) -> int:
        """Send suspicions for the monitored hosts that missed a probe, and probe the hosts that others
        suspect.

        Returns the number of these hosts, which tells the node whether anything has happened.
        """
        missed, self._missed = self._missed & self._monitored, set()
        if missed:
            self._report(missed, now)
        suspects = self._suspicions.collect()
        if suspects:
            self._check(suspects, now)
        return len(missed) + len(suspects)

    def tick(self, now: Instant) -> None:
        """Let paths without recent traffic become idle."""
        if now.mono < self._next_round:
            return
        # Half an interval is added so that the result is the following round, not the current one.
        self._next_round = self._schedule.next_round(now.mono + INTERVAL / 2)
        in_use = {peer: until for peer, until in self._in_use_until.items() if now.mono < until}
        if len(in_use) < len(self._in_use_until):
            self._in_use_until = in_use
            self._apply(now)

    def next_deadline(self) -> float:
        """The time of the next round of probes.

        A tick is needed then even if all paths are idle, because the daemon reports traffic only before a
        tick.
        """
        return self._next_round

    def _report(self, missed: Set[PeerName], now: Instant) -> None:
        if len(missed) > 1 and missed == self._monitored:
            # All monitored hosts are silent, so our own uplink or firewall is the likelier cause. Suspicions
            # would arrive only after its repair.
            self._check(self._neighbours_of, now)
            return
        weave_net = self._mesh.neighbours_without(Suspicions.name)
        for peer in sorted(missed):
            recipients = self._neighbours_of.get(peer, set()) - weave_net
            if len(recipients) > RINGS:  # otherwise all its neighbours are monitors
                self._suspicions.report(peer, recipients, now)

    def _is_monitor_of(self, peer: PeerName, weave_net: Set[PeerName]) -> bool:
        """Whether this host is one of the peer's successors on the hash rings, among the peer's neighbours.

        Two kinds of neighbours are skipped:

        - Neighbours that may have failed, because a host may fail together with its monitors.
        - Neighbours that we reach only through the peer. If the peer is the only relay between two sites, no
          suspicion can cross between them when it fails. So it needs monitors in each site.
        """
        me, routes = self._mesh.self_name, self._mesh.routes
        neighbours = routes.neighbours_reached_without(peer) - weave_net
        return me in successors(peer, (host for host in neighbours if not routes.may_have_failed(host)))

    def _apply(self, now: Instant) -> None:
        """Tell the transports and the mesh which paths are in use or monitored."""
        in_use = frozenset(self._in_use_until)
        # A failed link is probed as if it were in use: it gets no traffic until a probe shows its recovery.
        me = self._mesh.self_name
        failed = {peer for peer, its_neighbours in self._neighbours_of.items() if me not in its_neighbours}
        self._transports.set_activity(in_use | failed, frozenset(self._monitored), now)
        self._mesh.links_in_use = in_use

    def _check(self, peers: Iterable[PeerName], now: Instant) -> None:
        """Probe these peers immediately, unless all paths are probed every second anyway."""
        if not self._monitors_all:
            self._transports.check_now(set(peers), now)

    @property
    def _monitors_all(self) -> bool:
        """Whether the cluster is so small that each host monitors all others, and no path is idle."""
        return len(self._mesh.peers()) <= RINGS + 1
