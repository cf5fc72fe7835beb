"""Computes the forwarding tables of the data path from the mesh's routes.

The tables have a hop for each host, and a tree for each source of broadcasts: the parent from which this host
accepts them, and the children to which it copies them.

A *live* host is reachable in the mesh. An ``Outage`` is a host whose daemon is down, but whose kernel may
still forward. It stays in the tables, and becomes a leaf in the trees. An outage has a ``direct`` hop if the
host was our neighbour. It has no ``name`` (peer ID) if we know it only from our previous daemon's tables.

The kernel of such a host still uses its old tables, and accepts each source's broadcasts from only one
neighbour. That is the source itself if the two were connected, and otherwise the first neighbour that a
search from the source finds. All hosts compute the same neighbour, so exactly one of them sends each
broadcast.

For each new ``MeshView``, ``Forwarding._compute`` does this:

1. A peer that has become unreachable is recorded as an outage, with its last hop and tree. The outage of a
   peer that is back is removed.
2. Kernel hops that work although their link is closed are added to the view.
3. ``build`` computes the tables from the view and the outages.
4. If a tree's parent has changed, the new parent is accepted only after ``PARENT_DELAY``.
"""

import math
from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Protocol

from tulle.datapath.outages import Outage, Outages
from tulle.datapath.tables import MAX_CHILDREN, Hop, HopId, ShortId, Tables, TransportKind, Tree, sleeve_hop
from tulle.datapath.wireguard import is_inside
from tulle.instant import Instant
from tulle.mesh.outages import RESTART, Kept
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.broadcast_trees import BroadcastTrees, TreePosition

NO_TABLES = Tables()

PARENT_DELAY = 0.3
"""Seconds before a new parent is accepted. This prevents duplicates: a frame may have come from the old
parent while its slower copy from the new parent is still in flight. The copy takes milliseconds, or more if a
daemon that forwards it is very busy."""

Connections = Mapping[PeerName, frozenset[PeerName]]
"""The neighbours of each peer."""


class Routing(Protocol):
    """The mesh's routes for frames, over connections that are established at both ends."""

    @property
    def unicast(self) -> Mapping[PeerName, PeerName]:
        """The next hop to every other peer."""

    @property
    def trees(self) -> BroadcastTrees:
        """The broadcast trees."""


@dataclass(frozen=True, slots=True)
class MeshView:
    """The state of the mesh from which the tables are computed.

    Equal views give equal tables: ``routes`` is compared by identity, but follows from ``connections``.

    Five fields map peers to hops. ``hop_for`` takes a route's hop from the first of these that applies:
    ``recent``, ``direct_paths``, ``relays``, ``hops``. The fifth, ``direct``, fills the table of the same
    name, and gives an outage its direct hop.
    """

    me: PeerName
    short_ids: Mapping[PeerName, ShortId]
    """If several peers claim a short id, only the lowest peer ID has it."""
    connections: Connections
    """The established connections that each peer has announced. Without its daemon, a kernel keeps them."""
    routes: Routing
    hops: Mapping[PeerName, Hop]
    """The neighbours with an established transport. Routes and trees normally use these."""
    direct: Mapping[PeerName, Hop]
    """The kernel tunnel to each neighbour that may use one, even if it is untested."""
    recent: Mapping[PeerName, Hop] = field(default_factory=dict)
    """Former neighbours, which keep their routes and trees for a moment."""
    direct_paths: Mapping[PeerName, Hop] = field(default_factory=dict)
    """Hops to peers without a link. They carry only frames to the peer itself, and no broadcasts."""
    relays: Mapping[PeerName, Hop] = field(default_factory=dict)
    """By neighbour, the sleeve hop for frames that this neighbour only forwards, and must not read. It
    replaces the entry in ``hops``: WireGuard would encrypt only as far as the relay, but the sleeve encrypts
    end to end."""
    former_members: frozenset[PeerName] = frozenset()
    """Revoked and removed hosts, for which no outage is recorded."""
    is_complete: bool = True
    """Whether the description of every peer in the topology has arrived."""

    def hop_for(self, peer: PeerName, via: PeerName) -> Hop | None:
        """The hop for frames to this peer, if the mesh's route goes over the neighbour ``via``."""
        if peer in self.recent:
            return self.recent[peer]
        is_relayed = via != peer
        if is_relayed and peer in self.direct_paths:
            return self.direct_paths[peer]
        if is_relayed and via in self.relays:
            return self.relays[via]
        return self.hops.get(via)


@dataclass(frozen=True, slots=True)
class _LastView:
    """Parts of the previous view, from which a peer's outage is made when the peer becomes unreachable.

    ``direct`` has the last known kernel tunnel to each reachable peer, even if its link has closed since.
    """

    reachable: frozenset[PeerName] = frozenset()
    short_ids: Mapping[PeerName, ShortId] = field(default_factory=dict)
    connections: Connections = field(default_factory=dict)
    direct: Mapping[PeerName, Hop] = field(default_factory=dict)


class Forwarding:
    """Keeps the current ``tables``, and what must outlast a change of the mesh: outages and working hops.

    ``adopted``: the tables that an earlier daemon has left in the kernel. ``allowed`` tells whether an
    address may get unencrypted frames. For the first ``keep_cleartext`` seconds, the unencrypted tunnels in
    the adopted tables stay even if their addresses are not allowed.
    """

    def __init__(
        self,
        now: Instant,
        adopted: Tables | None = None,
        allowed: Callable[[str], bool] = lambda _: True,
        keep_cleartext: float = 0.0,
    ) -> None:
        self._allowed = allowed
        self._cleartext_until = now.mono + keep_cleartext if keep_cleartext else math.inf
        self.tables = adopted or Tables()
        if not keep_cleartext:
            self.tables = self.tables.without_unencrypted(allowed)
        self._last_trees = dict(self.tables.trees)  # the last tree of each source, even while there is none
        self.outages = Outages(self.tables, now.mono)
        self._last = _LastView()
        self._awaiting_link = Kept[Hop](RESTART)
        """Working kernel hops to hosts that are back in the mesh, but so far only over relays. Each is kept
        until the host is no longer relayed, for at most ``RESTART`` seconds."""
        self._still_announced: dict[PeerName, Hop] = {}
        """Kernel hops of closed links that the other end still announces, and so still uses. They come from
        ``MeshView.recent``, and outlast it."""
        self._computed_for: MeshView | None = None
        """The view from which the tables were computed; None if they must be computed again."""

    def update(self, view: MeshView, now: Instant, silent: Container[ShortId] = ()) -> Tables:
        """The tables for this view. What is known of peers that have become unreachable is kept.

        ``silent``: the hosts without a daemon whose kernels have stopped replying to echoes.
        """
        if view != self._computed_for:
            self._compute(view, now, silent)
            self._computed_for = view
        return self.tables

    def _compute(self, view: MeshView, now: Instant, silent: Container[ShortId]) -> None:
        """The four steps in the module's docstring."""
        reachable = frozenset(view.routes.unicast) | {view.me}
        self._record_outages(view, reachable | view.former_members, now.mono)
        self._end_outages(view, reachable, now, silent)
        tables = build(self._with_kept_hops(view), self.without_daemon(), self.tables)
        self.tables = _delay_parents(tables, self._last_trees, now.mono)
        self._last_trees |= self.tables.trees

    def _end_outages(
        self, view: MeshView, reachable: frozenset[PeerName], now: Instant, silent: Container[ShortId]
    ) -> None:
        """Remove the outages of the peers that are back, but keep their hops. This also updates ``_last``."""
        answering = self.outages.answering_hops(silent)  # hops that return echoes; read before the removal
        owners = {short_id: name for name, short_id in view.short_ids.items()}
        returned = self.outages.remove_returned(owners, reachable)  # the direct hop of each removed outage
        self._remember(view, reachable, returned)
        has_rejoined_mesh = len(reachable) > 1 and view.is_complete
        if has_rejoined_mesh:  # the previous daemon's routes over relays could loop now
            self.outages.remove_unnamed_distant()
        for name, hop in returned.items():  # keep the hops that were in use and worked until now
            short_id = view.short_ids.get(name)
            hop_in_use = None if short_id is None else self.tables.routes.get(short_id)
            if hop in answering and hop == hop_in_use:
                self._awaiting_link.put(name, hop, now.mono)

    def _remember(
        self, view: MeshView, reachable: frozenset[PeerName], returned: Mapping[PeerName, Hop]
    ) -> None:
        """Make this view ``_last``. ``returned``: the direct hops of the outages that have just ended."""
        # A peer may only seem to be back because of old reports, and vanish again: keep its address.
        known = {**returned, **self._last.direct}
        earlier = {name: hop for name, hop in known.items() if name in reachable}
        self._last = _LastView(reachable, view.short_ids, view.connections, direct={**earlier, **view.direct})

    def _with_kept_hops(self, view: MeshView) -> MeshView:
        """The view with the kernel hops that still work although their link is closed.

        Without a link, the mesh routes to such a host over relays, which is slower and could lose packets.
        That route may even be stale: the host's daemon may have exited, and a hung relay has not reported
        that.
        """

        def is_useful(name: PeerName, hop: Hop) -> bool:
            next_hop = view.routes.unicast.get(name)  # None if the host is unreachable
            is_relayed = next_hop not in (None, name)
            return is_relayed and hop.may_pass(self._allowed)  # it sends no forbidden cleartext

        for name, hop in list(self._awaiting_link.values.items()):
            if not is_useful(name, hop):
                self._awaiting_link.drop(name)
        self._still_announced = {
            name: hop
            for name, hop in {**self._still_announced, **view.recent}.items()
            if is_useful(name, hop) and name not in view.direct and view.me in view.connections[name]
        }
        kept = self._still_announced | self._awaiting_link.values
        # In ``direct_paths``, these hops take precedence over the mesh's route (``hop_for``).
        return replace(view, direct={**kept, **view.direct}, direct_paths={**view.direct_paths, **kept})

    def learn(self, host: Outage) -> bool:
        """Add a host without a daemon that another host has reported. Returns whether to call ``update``."""
        return self._invalidate_if(self.outages.learn(host))

    def forget(self, peer: PeerName, ip: str | None) -> bool:
        """A user removed this peer, whose last address is ``ip``. Returns whether to call ``update``."""
        return self._invalidate_if(self.outages.forget(peer, ip))

    def expire(self, now: Instant) -> bool:
        """Forget outages and kept hops whose time is over. Returns whether to call ``update``.

        This also closes the unencrypted tunnels when the time of ``keep_cleartext`` ends.
        """
        cleartext_ends = now.mono >= self._cleartext_until
        if cleartext_ends:
            self._cleartext_until = math.inf
            self.tables = self.tables.without_unencrypted(self._allowed)
            self.outages.close_tunnels(self._allowed)
            known = {name: hop for name, hop in self._last.direct.items() if hop.may_pass(self._allowed)}
            self._last = replace(self._last, direct=known)
        overdue = self._awaiting_link.expire(now.mono)
        has_outage_expired = self.outages.expire(now.mono)
        return self._invalidate_if(has_outage_expired or cleartext_ends or bool(overdue))

    def _invalidate_if(self, has_changed: bool) -> bool:
        if has_changed:
            self._computed_for = None
        return has_changed

    def next_deadline(self) -> float:
        return min(self.outages.next_deadline(), self._awaiting_link.next_deadline(), self._cleartext_until)

    def without_daemon(self) -> tuple[Outage, ...]:
        return tuple(self.outages.known.values())

    def echoes_via_relay(self) -> dict[ShortId, bool]:
        """For each host without a daemon: whether its echoes must go over relays."""
        return {host.short_id: host.direct is None for host in self.without_daemon()}

    def _record_outages(self, view: MeshView, reachable: frozenset[PeerName], now: float) -> None:
        """Add an outage for each peer that was reachable in the last view, and no longer is."""
        last = self._last
        for name in sorted(last.reachable - reachable - {view.me}):
            short_id = last.short_ids.get(name)
            if short_id is None:
                continue
            # Prefer the new view: only that has the connections that the peer announced just before it left.
            announced = view.connections.get(name, last.connections.get(name, frozenset()))
            connections = announced | self.outages.still_connected(name)
            # If our daemon hung, the peer has closed our link, and gossip may report that before we notice.
            # Its kernel keeps the hop to us, so we still count as its neighbour.
            hop = view.recent.get(name) or view.hops.get(name)
            if hop is not None and hop.transport is TransportKind.VXLAN:
                connections |= {view.me}
            self.outages.add(
                Outage(
                    short_id=short_id,
                    name=name,
                    heard=now,
                    neighbours=connections,
                    direct=last.direct.get(name) if view.me in connections else None,
                    route=self.tables.routes.get(short_id),
                    tree=self.tables.trees.get(short_id),
                )
            )


def _delay_parents(tables: Tables, before: Mapping[ShortId, Tree], now: float) -> Tables:
    """The tables with ``valid_from`` set in each tree: the time from which its parent is accepted.

    That is ``PARENT_DELAY`` from now if the parent is another neighbour than in ``before``.
    """
    trees = {}
    for source, tree in tables.trees.items():
        last = before.get(source, tree)
        if last.parent == tree.parent and last.children == tree.children:
            trees[source] = last
            continue
        changed = last.parent is not None and not tables.same_neighbour(last.parent, tree.parent)
        valid_from = now + PARENT_DELAY if changed else last.valid_from
        trees[source] = tree if tree.valid_from == valid_from else replace(tree, valid_from=valid_from)
    return replace(tables, trees=trees)


def build(view: MeshView, outages: tuple[Outage, ...], before: Tables = NO_TABLES) -> Tables:
    """The tables for a view and the hosts without a daemon. ``before`` are the previous tables."""
    return _Builder(view, outages, before).tables()


class _Builder:
    """Computes one set of tables: the next hop to each host, and our place in each host's broadcast tree.

    A child in a tree is a pair of its short id and our hop to it. A *leaf* is a child that the mesh's own
    trees lack, and that is added here: a host without a daemon, or a recent neighbour.
    """

    def __init__(self, view: MeshView, outages: tuple[Outage, ...], before: Tables) -> None:
        self._view = view
        self._broadcast_trees = view.routes.trees
        self._outages = outages
        self._without_daemon = {host.name: host for host in outages if host.name is not None}
        self._before = before
        self._live = {*view.routes.unicast, view.me}
        # The short id of each live host.
        self._ids = {name: short_id for name, short_id in view.short_ids.items() if name in self._live}
        self._hops_to_live_hosts = {*view.hops.values(), *view.relays.values()}
        self._leaves = self._find_leaves()
        self._tree_by_position: dict[TreePosition, Tree | None] = {}  # the cache of ``_plain_tree``

    def tables(self) -> Tables:
        trees = {
            short_id: tree
            for name, short_id in self._ids.items()
            if (tree := self._live_tree(name)) is not None
        }
        for host in self._outages:
            if (tree := self._tree_without_daemon(host)) is not None:
                trees[host.short_id] = tree
        return Tables(self._ids.get(self._view.me), self._direct(), self._routes(), trees)

    def _direct(self) -> dict[ShortId, Hop]:
        """The kernel tunnels to present and former neighbours, whether or not a route uses them."""
        view = self._view
        outages = {host.short_id: self._direct_to(host) for host in self._outages}
        hops = {short_id: hop for short_id, hop in outages.items() if hop is not None}
        # Include recent neighbours. A daemon that adopts these tables would otherwise take them for relayed.
        for name, hop in {**view.recent, **view.direct}.items():
            if name in view.short_ids:
                hops[view.short_ids[name]] = hop
        return hops

    def _direct_to(self, host: Outage) -> Hop | None:
        """The kernel tunnel to a host without a daemon: the view's if it has one, otherwise the outage's.

        The view has one for a direct path in the kernel, which is probed even while the other daemon is away.
        """
        return host.direct if host.name is None else self._view.direct.get(host.name, host.direct)

    def _routes(self) -> dict[ShortId, Hop]:
        view = self._view
        routes = {}
        for name, via in view.routes.unicast.items():
            hop = view.hop_for(name, via)
            if name in self._ids and hop is not None:
                routes[self._ids[name]] = hop
        for host in self._outages:
            hop = self._route_without_daemon(host)
            if hop is not None:
                routes[host.short_id] = hop
        return routes

    def _route_without_daemon(self, host: Outage) -> Hop | None:
        """The next hop to a host without a daemon; None if frames to it must be dropped."""
        if host.name is None:
            return host.route
        if host.name in self._view.direct_paths:
            return self._view.direct_paths[host.name]
        entry = self._relay_to(host)  # where frames leave the live hosts: usually at the host itself
        if entry.direct is not None:
            return entry.direct
        # ``nearest``: its live neighbour that is nearest to us, if any. ``via``: our next hop to that
        # neighbour; None if there is no such neighbour, or if we are that neighbour.
        nearest = self._broadcast_trees.nearest(
            start=frozenset((self._view.me,)), candidates=entry.neighbours
        )
        via = None if nearest is None else self._view.routes.unicast.get(nearest)
        if via in self._view.relays:  # that neighbour may forward only frames that the sleeve has encrypted
            return None  # end-to-end encryption needs the host's daemon, and the relay must not read frames
        # If no live host is its neighbour, keep the last route: relays without a daemon still forward.
        last = self._before.routes.get(host.short_id, host.route)
        if nearest == self._view.me and last in self._hops_to_live_hosts:
            # The other hosts route through us, so our last route, which goes through one of them, would loop.
            return sleeve_hop(host.short_id)
        return self._view.hops.get(via, last) if via is not None else last

    def _relay_to(self, host: Outage) -> Outage:
        """The first host without a daemon on the route to ``host``: usually ``host`` itself.

        If ``host`` had no live neighbour, the result is a relay: one of its neighbours that has no daemon
        either, but had a live neighbour. That relay's kernel still forwards frames. Longer chains are not
        used, because frames could loop.

        A relay that was our own neighbour is preferred. The path to any other relay passes live hosts, which
        may have started since the outage, and not know of it. With WireGuard no relay is used, because it
        could read the frames.
        """
        has_live_neighbour = bool(host.neighbours & self._live)
        uses_wireguard = bool(self._view.relays)  # only WireGuard needs ``view.relays``
        if has_live_neighbour or uses_wireguard:
            return host
        names = sorted(host.neighbours & self._without_daemon.keys())
        others = (self._without_daemon[name] for name in names)
        connected = (other for other in others if other.neighbours & self._live)
        relays = [other for other in connected if not _uses_wireguard(other.direct)]
        our_neighbours = [relay for relay in relays if relay.direct is not None]
        return (our_neighbours or relays or [host])[0]

    # Trees

    def _live_tree(self, source: PeerName) -> Tree | None:
        """Our place in a live host's tree. A former neighbour keeps its previous tree for a moment."""
        kept = self._before.trees.get(self._ids[source]) if source in self._view.recent else None
        if kept is not None:
            return kept
        position = self._broadcast_trees.position(source)
        if position.parent is None and source != self._view.me:
            return None
        if position not in self._tree_by_position:
            self._tree_by_position[position] = self._plain_tree(*position)
        tree, leaves = self._tree_by_position[position], self._leaves.get(source)
        if tree is None or not leaves:
            return tree
        return Tree(tree.parent, _distinct([*tree.children, *leaves], tree.parent))

    def _plain_tree(self, parent: PeerName | None, children: tuple[PeerName, ...]) -> Tree | None:
        """The tree for this position, without leaves; None if we have no hop to the parent.

        Many sources share one position, and so share the result.
        """
        view = self._view
        if parent is not None and parent not in view.hops:
            return None
        parent_id = None if parent is None else view.hops[parent].id
        return Tree(parent_id, _distinct(self._hops_to(children), parent_id))

    def _hops_to(self, children: tuple[PeerName, ...]) -> list[tuple[ShortId, Hop]]:
        ids, hops = self._ids, self._view.hops
        return [(ids[child], hops[child]) for child in children if child in ids and child in hops]

    def _find_leaves(self) -> dict[PeerName, list[tuple[ShortId, Hop]]]:
        """By source, the further children that get its broadcasts from us: hosts without a daemon, and recent
        neighbours."""
        leaves = self._recent_neighbours_as_leaves()
        for host in self._outages:
            if host.direct is not None:
                for source in self._sources_for(host):
                    leaves.setdefault(source, []).append((host.short_id, host.direct))
        return leaves

    def _recent_neighbours_as_leaves(self) -> dict[PeerName, list[tuple[ShortId, Hop]]]:
        """By source, the recent neighbours that were our children in its previous tree."""
        recent = {self._ids[name] for name in self._view.recent if name in self._ids}
        if not recent:
            return {}
        return {
            source: [(child, hop) for child, hop in tree.children if child in recent]
            for source, short_id in self._ids.items()
            if (tree := self._before.trees.get(short_id)) is not None
        }

    def _sources_for(self, host: Outage) -> Iterable[PeerName]:
        """The sources whose broadcasts this host must send to a host without a daemon."""
        me = self._view.me
        if host.name is None:  # ``host.fed`` has these sources, from the previous daemon's tables
            ids = {**self._ids, me: self._before.self_id}  # its kernel knows our previous short id
            return [source for source, short_id in ids.items() if short_id in host.fed]
        # Each of the host's neighbours sends its own broadcasts itself, and that includes us. Of the other
        # sources, we serve those in whose trees we are the host's parent.
        distant_sources = self._broadcast_trees.sources_for_leaf(host.neighbours) - host.neighbours
        own_broadcasts = host.neighbours & {me}
        return distant_sources | own_broadcasts

    def _tree_without_daemon(self, host: Outage) -> Tree | None:
        """Our position in the tree of a source without a daemon.

        The old tree is kept if the source has no peer ID, or if no live host reaches it.
        """
        view, relay = self._view, self._relay_to(host)
        if host.name is None or relay.neighbours.isdisjoint(self._live):
            return host.tree
        # Its broadcasts enter the live hosts at these neighbours. If we are one of them, we have no live
        # parent, and get the frames directly.
        position = self._broadcast_trees.position_from(relay.neighbours)
        parent_hop = relay.direct if position.parent is None else view.hops.get(position.parent)
        if parent_hop is None:
            return None
        leaves = [
            (other.short_id, other.direct)
            for other in self._outages
            if other.direct is not None and self._forwards_between(relay, other)
        ]
        return Tree(parent_hop.id, _distinct([*self._hops_to(position.children), *leaves], parent_hop.id))

    def _forwards_between(self, source: Outage, leaf: Outage) -> bool:
        """Whether we must deliver the broadcasts of ``source`` to ``leaf``. Neither has a daemon.

        If the two were connected, their kernels need no help.
        """
        if leaf is source or leaf.name is None or source.name in leaf.neighbours:
            return False
        return self._broadcast_trees.nearest(source.neighbours, leaf.neighbours) == self._view.me


def _uses_wireguard(hop: Hop | None) -> bool:
    return hop is not None and hop.transport is TransportKind.VXLAN and is_inside(hop.remote_ip)


def _distinct(children: list[tuple[ShortId, Hop]], parent: HopId | None) -> tuple[tuple[ShortId, Hop], ...]:
    """These children without repetitions and without the parent, up to the limit of the kernel's tables."""
    by_id: dict[HopId, tuple[ShortId, Hop]] = {}
    for short_id, hop in children:
        if hop.id != parent:
            by_id.setdefault(hop.id, (short_id, hop))
    return tuple(sorted(by_id.values(), key=lambda child: child[0])[:MAX_CHILDREN])
