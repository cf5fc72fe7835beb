"""Decides which hosts this host needs links to, so that their number does not grow with the cluster.

A small cluster is a full mesh. In a partial mesh, all hosts are arranged on three hash rings, each in a
different order. The hosts of a site also form a ring of their own. A host needs links to its neighbours on
these rings, and to the hosts with which it exchanges container traffic. A link *works* if container frames
pass between its ends. It is *stale* if even its TCP connection seems dead.

The links of the rings may not all work: hosts fail, and NAT or firewalls block connections. Two rules keep
the mesh connected anyway:

- A host also dials the hosts that frames do not reach, and dials any host while it has too few links
  (module ``search``).
- An unneeded link is closed only if a chain of working ring links connects its ends. So the mesh cannot
  split, even if many hosts close links concurrently.

A host that leaves the topology keeps its place on the rings for a while. So a restart or an outage causes no
new links among the others. A daemon's *startup* is its first minute. During that time, it also keeps places
for the hosts in its address book, which may be booting too, and restores the links of its last run.

These terms describe another host:

    absent      has left the topology, and keeps its place on the rings for an hour
    awaited     is in the address book, and was not seen yet during the startup; it keeps its place too
    restoring   had a link in the last run, which the startup dials again
    lost        is in the address book, frames do not reach it, and a link to it could help
    off rings   is in the topology, but no chain of working ring links reaches it

``update`` recomputes the rings and who is ``lost``; ``need`` then tells whether to dial a host. The costlier
``review`` runs periodically and computes ``off_rings``; ``surplus_links`` then tells which links to close.
"""

import math
from collections.abc import Iterable, KeysView, Mapping, Set
from enum import Enum, auto

from tulle.mesh.config import MeshConfig
from tulle.mesh.dialing.address_book import AddressBook
from tulle.mesh.dialing.sites import sites_of
from tulle.mesh.links.connection import Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.outages import SEARCH, SILENCE
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.rings import ring_neighbours, site_neighbours
from tulle.mesh.topology.routes import Routes
from tulle.mesh.topology.topology import MAX_PEERS, Topology
from tulle.mesh.views import LinkState

KEEP_AFTER_TRAFFIC = 600.0
"""Seconds for which a link outlasts its traffic. Periodic jobs should not change the topology each time."""
KEEP_UNNEEDED = 20.0
"""Minimum seconds for which a link stays although it is not needed: the rings may still be changing."""
_KEEP_ABSENT = SEARCH  # seconds for which an absent host keeps its place on the rings
_STARTUP_SECONDS = SILENCE
MAX_LEARNING = 10.0
"""Seconds for which a host that has just found the cluster waits for the rest of the topology."""
MIN_WORKING_LINKS = 3  # with fewer working links, a host dials hosts outside its plan
MAX_FALLBACK_LINKS = 12
"""A host with this many links that carry no frames gets no more: its UDP is blocked."""


class Need(Enum):
    """Why a host is dialled."""

    LINK = auto()  # the plan has a link to the host
    SEARCH = auto()  # the host is lost: frames do not reach it
    FALLBACK = auto()  # this host has too few working links, or no route to that host
    NONE = auto()  # the host is not dialled


class LinkPlan:
    """The needed and the surplus links. Call ``update`` after changes of the topology."""

    def __init__(
        self, config: MeshConfig, topology: Topology, routes: Routes, links: LinkTable, book: AddressBook
    ) -> None:
        self._config = config
        self._topology = topology
        self._routes = routes
        self._links = links
        self._book = book
        # The rings.
        self._hosts: set[PeerName] = {config.name}  # on the rings: in the topology, absent or awaited
        self._rings: Mapping[PeerName, Set[PeerName]] = {}  # each host's neighbours; empty in a full mesh
        self._absent_since: dict[PeerName, float] = {}
        self._site: Set[PeerName] = frozenset()  # the hosts of this host's sites
        self._site_neighbours: Set[PeerName] = frozenset()
        # The startup.
        self._startup_end = math.inf
        self._awaited = set(config.address_book)
        self.restoring = set(config.known_peers)  # the kernel may still use their paths
        self._learning_until = math.inf  # see ``is_learning``
        # What works.
        self.reached: Set[PeerName] = frozenset()  # the hosts that frames reach
        self.lost: Set[PeerName] = frozenset()
        self.off_rings: Set[PeerName] = frozenset()
        self._lacks_links = False  # fewer than ``MIN_WORKING_LINKS`` work, and more may be dialled
        # What keeps a link open.
        self._traffic_at: dict[PeerName, float] = {}  # the last container traffic with each host
        self._unneeded_since: dict[PeerName, float] = {}  # for the links that this host may close
        # The topology's change counters at the last ``review`` and ``update``; -1 forces a recomputation.
        # ``revision`` counts all changes; ``hosts_revision`` ignores links between other hosts.
        self._revision_at_review = -1
        self._revision_at_update = -1
        self._hosts_revision_at_update = -1

    @property
    def is_partial(self) -> bool:
        """Whether the cluster is too large for a full mesh."""
        return bool(self._rings)

    @property
    def is_fulfilled(self) -> bool:
        """Whether all planned links exist, and the same hosts are reached as at the last ``update``.

        If so, changes of other hosts' links can wait for the ``review``. Always False in a full mesh.
        """
        planned = self.planned()
        if planned is None or self._hosts_revision_at_update != self._topology.hosts_revision:
            return False
        missing = (planned - self._links.not_stale) & self._topology.peers.keys()
        return not (missing or self._lacks_links) and self.reached == self._routes.unicast.keys()

    def is_learning(self, now: float) -> bool:
        """Whether much of the topology is still in flight.

        Links that were chosen from the part that has arrived would soon be closed again.
        """
        # ``placeholders`` are the hosts whose descriptions have not arrived yet.
        return now < self._learning_until and len(self._topology.placeholders) > MIN_WORKING_LINKS

    def update(self, now: float) -> None:
        """Recompute the rings and the lost hosts from the topology and the address book."""
        self._revision_at_update = self._topology.revision
        self._hosts_revision_at_update = self._topology.hosts_revision
        present = self._topology.peers.keys()
        if len(present) > 1:  # the first other host starts the timer
            self._learning_until = min(self._learning_until, now + MAX_LEARNING)
        self._update_rings(present, now)
        self._update_site()
        self._update_restoring(now)
        # ``unicast`` has the routes over working links, and ``unicast_all`` the routes over all links.
        self.reached = frozenset(self._routes.unicast)
        self.lost = set(filter(self._is_worth_searching, self._book.searchable_hosts() - self.reached))
        # The site's ring is no substitute for links to the rest of the cluster.
        site_only = self._site_neighbours - self._rings.get(self._config.name, frozenset())
        links = [link for host, link in self._links.up.items() if host not in site_only]
        working = sum(link.state is LinkState.ESTABLISHED for link in links)
        self._lacks_links = working < MIN_WORKING_LINKS and len(links) < MAX_FALLBACK_LINKS

    def next_deadline(self) -> float:
        return self._startup_end if self.restoring or self._awaited else math.inf

    def _update_rings(self, present: KeysView[PeerName], now: float) -> None:
        """Decide which hosts have a place on the rings, and recompute the rings if that has changed."""
        absent = sorted(self._hosts - present - self._awaited)
        since = {host: self._absent_since.get(host, now) for host in absent[:MAX_PEERS]}
        self._absent_since = {host: at for host, at in since.items() if now < at + _KEEP_ABSENT}
        still_unseen = self._book.entries.keys() - present
        if now < self._startup_end:
            self._awaited &= still_unseen
        else:
            self._awaited.clear()
        self._hosts = present | self._absent_since.keys() | self._awaited
        if len(self._hosts) <= self._config.full_mesh_limit:
            self._rings = {}
        elif self._rings.keys() != self._hosts:
            self._rings = ring_neighbours(self._hosts)
            self._revision_at_review = -1  # ``off_rings`` depends on the rings

    def _update_site(self) -> None:
        me = self._config.name
        sites = sites_of(me, self._book.entries)
        self._site = set[PeerName]().union(*sites)
        rings = [site & self._hosts for site in sites] if self._rings else []
        self._site_neighbours = {host for ring in rings for host in site_neighbours(me, ring)}

    def _update_restoring(self, now: float) -> None:
        """Stop restoring the previous run's links when the startup ends."""
        self._startup_end = min(self._startup_end, now + _STARTUP_SECONDS)  # the first call starts it
        self.restoring &= self._book.last_links.keys()  # the book has the links that a restart must restore
        if now >= self._startup_end:
            if self.is_partial:  # other links reach these hosts, so the next run need not dial them either
                for host in self.restoring & self._topology.peers.keys():
                    self._book.retire_link(host)
            self.restoring.clear()

    def _is_worth_searching(self, host: PeerName) -> bool:
        """Whether a new link could help frames to reach this host.

        It cannot while the host's description is in flight, or if either end already has many links that
        carry no frames.
        """
        description = self._topology.peers.get(host)
        if description is None:
            return True
        # The links without frames at each end. Our stale links are failing altogether, and do not count.
        theirs = sum(not connection.established for connection in description.connections)
        ours = sum(link.state is LinkState.PENDING and not link.stale for link in self._links.up.values())
        return host not in self._topology.placeholders and max(theirs, ours) < MAX_FALLBACK_LINKS

    def note_traffic(self, hosts: Iterable[PeerName], now: float) -> bool:
        """Containers here exchange packets with these hosts. Returns whether that needs further links."""
        times = dict.fromkeys(hosts, now)
        needs_more = not all(map(self.wants_link, times))
        self._traffic_at |= times
        return needs_more

    def review(self, now: float) -> bool:
        """Recompute ``off_rings``, and expire old traffic and absences. Returns whether to call
        ``update``."""
        before = self.off_rings
        if self._revision_at_review != self._topology.revision:
            self._revision_at_review = self._topology.revision
            self.off_rings = self._topology.peers.keys() - self._reached_over_rings()
        has_changed = self._revision_at_update != self._topology.revision or before != self.off_rings
        has_expired = self._expire(now)
        return has_expired or has_changed

    def _expire(self, now: float) -> bool:
        """Forget old traffic. Returns whether there was any, or an absent host's time on the rings is
        over."""
        keep = min(KEEP_AFTER_TRAFFIC, self._config.max_link_timer)  # only tests set that cap
        idle = [host for host, at in self._traffic_at.items() if now >= at + keep]
        for host in idle:
            del self._traffic_at[host]
        first_absence = min(self._absent_since.values(), default=math.inf)
        return bool(idle) or now >= first_absence + _KEEP_ABSENT

    def forget(self, host: PeerName) -> None:
        """Take a removed host off the rings at the next ``update``, instead of keeping its place."""
        self._hosts.discard(host)

    def planned(self) -> frozenset[PeerName] | None:
        """The hosts that need a link; None in a full mesh, where all do."""
        if not self._rings:
            return None
        return frozenset({*self._rings[self._config.name], *self._site_neighbours, *self._traffic_at})

    def wants_link(self, host: PeerName) -> bool:
        """Whether ``host`` is among the ``planned`` hosts."""
        return (
            not self._rings
            or host in self._rings[self._config.name]
            or host in self._site_neighbours
            or host in self._traffic_at
        )

    def need(self, host: PeerName) -> Need:
        # Weaker than ``reached``: the links of this route need not carry frames.
        has_route = host in self._routes.unicast_all or host in self._book.direct_paths
        if has_route and self.wants_link(host):
            return Need.LINK
        if host in self.lost:
            return Need.SEARCH
        if self._lacks_links or not has_route:
            return Need.FALLBACK
        return Need.NONE

    def near(self) -> Set[PeerName]:
        """The hosts that the search dials first: the hosts of our site, and the hosts with recent traffic."""
        return self._site | self._traffic_at.keys()

    def was_recently_lost(self, host: PeerName) -> bool:
        """Whether this host is absent. In a full mesh, it must also have been our neighbour."""
        return host in self._absent_since and (self.is_partial or host in self._book.last_links)

    def surplus_links(self, in_use: Set[PeerName], now: float) -> list[Link]:
        """The unneeded links to close after a ``review``. The links to the peers ``in_use`` stay.

        Only the end that dialled closes a link. If the other end still needs the link, it dials a new one,
        and then decides itself when to close it. No link is closed while hosts are awaited: our rings include
        them, but the other hosts' rings may not.
        """
        self._unneeded_since = {  # a peer that does not support a partial mesh would only dial again
            host: self._unneeded_since.get(host, now)
            for host, link in self._links.up.items()
            if link.outbound and link.hello and link.hello.partial_mesh and self.need(host) is Need.NONE
        }
        keep = min(KEEP_UNNEEDED, self._config.max_link_timer)
        due = {host for host, since in self._unneeded_since.items() if now >= since + keep} - in_use
        if not due or self._awaited or not self._has_enough_ring_links(self._config.name):
            return []
        replaceable = filter(self._has_enough_ring_links, due - self.off_rings)
        return [self._links.up[host] for host in sorted(replaceable)]

    def _has_enough_ring_links(self, host: PeerName) -> bool:
        """Whether the host has enough working links to its ring neighbours to do without its other links."""
        working = self._topology.graph.mutual_neighbours(host).intersection(self._rings.get(host, ()))
        return len(working) >= MIN_WORKING_LINKS

    def _reached_over_rings(self) -> set[PeerName]:
        """The hosts that a chain of working ring links connects to this host."""
        reached, frontier = {self._config.name}, [self._config.name]
        for host in frontier:  # a breadth-first search: the list grows during the loop
            for other in self._rings.get(host, ()):
                if other not in reached and self._topology.graph.is_mutual(host, other):
                    reached.add(other)
                    frontier.append(other)
        return reached
