"""Maintains the forwarding tables: the next hop to each host, even if the host has no daemon.

``datapath.forwarding`` computes the tables, and this module decides when. The tables follow the mesh's
routes: ``routes.unicast`` has the hosts that frames reach, and ``routes.unicast_all`` has the hosts that
gossip reaches.

A computation (``_compute``) is scheduled in two ways:

- A change on this host sets ``is_dirty``, and takes effect soon.
- A change elsewhere in the mesh calls ``topology_changed``, and waits longer.

Both lower ``_due``, the time of the next computation; for ``is_dirty``, ``update`` does that. On an
overloaded host, ``_compute_at`` may add a delay to ``_due``.

After each computation, ``failure_watch`` chooses the hosts that get echoes.
"""

import math
from collections.abc import Iterable
from dataclasses import replace

from tulle.datapath.forwarding import Forwarding
from tulle.datapath.tables import Hop, ShortId, Tables, TransportKind
from tulle.events import Log
from tulle.instant import Instant
from tulle.mesh.outages import NOTICE, Kept
from tulle.names.nameserver import Nameserver
from tulle.node.direct_paths import DirectPaths
from tulle.node.failure_watch import FailureWatch
from tulle.node.mesh_view import view_of
from tulle.node.multicast import Multicast
from tulle.node.node_events import NodeEvent, UseGroups, UseTables
from tulle.node.outage_tracker import OutageTracker
from tulle.node.parts import Parts
from tulle.node.short_id_moves import ShortIdMoves
from tulle.node.transports import Transports

MIN_TABLES_INTERVAL = 0.1
TABLES_INTERVAL_PER_PEER = 3e-3
MAX_TABLES_INTERVAL = 2.0
"""Seconds between computations of the tables after changes elsewhere in the mesh: the minimum, the addition
for each peer, and the maximum. They limit the load in meshes with hundreds of hosts."""

PEERS_WITHOUT_DELAY = 32
OWN_INTERVAL_PER_PEER = 2e-3
"""In a mesh of up to ``PEERS_WITHOUT_DELAY`` peers, changes of our own links take effect immediately. In a
larger mesh, many links change together, so computations are ``OWN_INTERVAL_PER_PEER`` seconds apart for each
further peer.
"""


class Routing:
    """Schedules the computations, and appends each new result to the node's ``events``."""

    def __init__(
        self,
        parts: Parts,
        forwarding: Forwarding,
        transports: Transports,
        direct_paths: DirectPaths,
        names: Nameserver,
        events: list[NodeEvent],
    ) -> None:
        self._mesh = parts.mesh
        self._forwarding = forwarding
        self._transports = transports
        self._direct_paths = direct_paths
        self._events = events
        self._moves = ShortIdMoves()  # finds the peers whose short id has changed between two tables
        self.multicast = Multicast(parts.mesh)
        self.former_neighbours = Kept[Hop](NOTICE)
        """The hops of links that have just closed, perhaps only because the neighbour's daemon has exited.
        They stay in use for ``NOTICE`` seconds, in which that host's other neighbours notice the outage too.
        """
        self.watch = FailureWatch(parts, forwarding, transports, direct_paths, names, events)
        self.outages = OutageTracker(parts, forwarding, direct_paths, names, self.watch, self._mark_dirty)
        # The last computation of the tables, and the next:
        self._installed_tables: Tables | None = None
        self._computed_at = self._due = -math.inf
        self.is_dirty = True  # a change on this host requires new tables
        direct_paths.adopt(forwarding.tables)  # the WireGuard tunnels that a previous daemon has left

    def topology_changed(self, now: Instant) -> None:
        """Schedule a computation after a change elsewhere in the mesh.

        Failover waits for the tables, so a lost route to a host is as urgent as a change of our own links.
        """
        peers = len(self._mesh.peers())
        routed_before = self.watch.routed  # the hosts that had a route at the last computation
        has_lost_route = not routed_before <= self._mesh.routes.unicast.keys()
        self.is_dirty |= has_lost_route
        interval = min(MIN_TABLES_INTERVAL + TABLES_INTERVAL_PER_PEER * peers, MAX_TABLES_INTERVAL)
        # In a large mesh, one event arrives as several changes, so even the first change waits.
        since = self._computed_at if peers <= PEERS_WITHOUT_DELAY else now.mono
        self._due = min(self._due, since + interval)

    def _mark_dirty(self) -> None:
        self.is_dirty = True

    def expedite(self) -> None:
        """Compute the tables in the next ``update``, even during overload."""
        self._due = -math.inf

    def update(self, now: Instant) -> None:
        """Compute the tables if that is due, and prune their trees for multicast."""
        if self.is_dirty:
            interval = OWN_INTERVAL_PER_PEER * max(0, len(self._mesh.peers()) - PEERS_WITHOUT_DELAY)
            overload_interval = self._mesh.load.batch_interval / 2  # 0 unless this host lacks CPU time
            self._due = min(self._due, self._computed_at + max(interval, overload_interval))
        if now.mono >= self._compute_at:
            self._compute(now)
        pruned = self.multicast.prune(self._forwarding.tables, self._forwarding.without_daemon(), now)
        if pruned is not None:
            self._events.append(UseGroups(pruned))
        self._events += [Log("warning", text) for text in self.multicast.channel.collect()]

    def tick(self, now: Instant) -> None:
        """Forget what has expired."""
        self.multicast.channel.tick(now)
        self.watch.allow_for_stall(now)  # extends the watched hosts' deadlines if this daemon was suspended
        self.is_dirty |= self._forwarding.expire(now)
        self.is_dirty |= bool(self.former_neighbours.expire(now.mono))
        self.is_dirty |= self.watch.tick(now)

    def next_deadline(self) -> float:
        parts = (self._forwarding, self.multicast, self.former_neighbours, self.watch)
        return min(self._compute_at, *[part.next_deadline() for part in parts])

    @property
    def _compute_at(self) -> float:
        """When to compute the tables.

        An overloaded daemon in a large mesh waits longer after changes elsewhere. One failure arrives as many
        reports, and a computation after the first report would take CPU time from handling the rest.
        """
        if self.is_dirty or len(self._mesh.peers()) <= PEERS_WITHOUT_DELAY:
            return self._due
        return self._due + min(self._mesh.load.extra_probe_timeout, MAX_TABLES_INTERVAL)

    @property
    def tables(self) -> Tables:
        return self._forwarding.tables

    def uses_sleeve(self, short_id: ShortId) -> bool:
        """Whether the route to a host begins with the sleeve."""
        hop = self._forwarding.tables.routes.get(short_id)
        return hop is not None and hop.transport is TransportKind.SLEEVE

    def next_hop_addresses(self, hosts: Iterable[ShortId]) -> set[str]:
        """The addresses of the next hops to these hosts. Hops over the sleeve are left out."""
        hops = map(self._forwarding.tables.routes.get, hosts)
        return {hop.remote_ip for hop in hops if hop is not None and hop.transport is TransportKind.VXLAN}

    def _compute(self, now: Instant) -> None:
        self.is_dirty, self._computed_at, self._due = False, now.mono, math.inf
        view = view_of(
            self._mesh,
            self._transports,
            recent=dict(self.former_neighbours.values),
            direct_paths=self._direct_paths.hops(),  # only those that work
            former_members=self.watch.former_members,
        )
        # ``view.direct`` has the kernel's tunnel to each neighbour. Add all direct paths over WireGuard,
        # because even a path that does not work yet needs a hop for its probes. Links take precedence.
        if wireguard_hops := self._direct_paths.direct():
            view = replace(view, direct={**wireguard_hops, **view.direct})
        tables = self._forwarding.update(view, now, self.watch.silent_ids)
        # After a revocation, a host with neither a daemon nor a key may be the revoked host, and is dropped.
        has_dropped_hosts = self.outages.forget_keyless()
        if has_dropped_hosts:
            tables = self._forwarding.update(view, now, self.watch.silent_ids)
        self.watch.tables_computed(now)
        without_daemon = {host.name for host in self._forwarding.without_daemon() if host.name is not None}
        may_be_alive = without_daemon | self._mesh.routes.unicast_all.keys()
        self._direct_paths.keep(may_be_alive, now)  # drops the paths that are no longer needed
        if tables is not self._installed_tables:
            self._installed_tables = tables
            self._events.append(UseTables(tables, self._moves.update(view.short_ids, tables)))
