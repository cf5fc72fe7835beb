"""Decides which hosts this host needs links to, so that their number does not grow with the cluster.

A small cluster is a full mesh. In a larger cluster, a *partial mesh*, a host needs links to its ring
neighbours (``topology.rings``) and to the hosts with which it exchanges container traffic.

The rings may not fit the underlay: hosts fail, and NAT or firewalls block links. So a host also makes slow
*fallback* dials: to hosts that frames do not reach, and to any host while it has too few links. And a link is
closed only if working ring links connect its ends, so closing many concurrently cannot split the mesh.

A lost host keeps its place on the rings. So a restart or an outage causes no new links among the others.
"""

import math
from collections.abc import Iterable, Mapping, Set
from enum import Enum, auto

from tulle.mesh.config import MeshConfig
from tulle.mesh.links.connection import Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.mesh_events import Address
from tulle.mesh.outages import SEARCH
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.rings import ring_neighbours
from tulle.mesh.topology.topology import MAX_PEERS, Topology
from tulle.mesh.views import LinkState

KEEP_AFTER_TRAFFIC = 600.0
"""Seconds for which a link outlasts its traffic. Periodic jobs should not change the topology each time."""
KEEP_UNNEEDED = 20.0
"""Minimum seconds for which a link stays although it is not needed: the rings may still be changing."""
MAX_LEARNING = 10.0
"""Seconds for which a host that has just found the cluster waits for the rest of the topology."""
MIN_WORKING_LINKS = 3
MAX_FALLBACK_LINKS = 12
"""A host with this many links looks for no more, even if they carry no frames: its UDP is blocked."""


class Need(Enum):
    """Whether a host is dialled."""

    LINK = auto()
    FALLBACK = auto()
    NONE = auto()


class LinkPlan:
    """The desired links. Call ``update`` after changes of the topology. Times are monotonic seconds."""

    def __init__(self, config: MeshConfig, topology: Topology, links: LinkTable) -> None:
        self._config = config
        self._topology = topology
        self._links = links
        self._hosts: set[PeerName] = {config.name}
        """The hosts on the rings."""
        self._rings: Mapping[PeerName, Set[PeerName]] = {}
        """The ring neighbours of each host; empty in a full mesh."""
        self._lost_at: dict[PeerName, float] = {}
        self._addresses: dict[PeerName, list[Address]] = {}
        """Where to look for each host if it gets lost."""
        self.last_addresses: dict[PeerName, Address] = {}
        """The address of each host of a partial mesh, even after the search for it has ended."""
        self.off_rings: Set[PeerName] = frozenset()
        """The hosts to which working ring links do not connect this host."""
        self._cut_off: Set[PeerName] = frozenset()
        """The hosts that gossip reaches and frames do not, if they have room for another link."""
        self._reviewed = self._followed = self._followed_hosts = -1
        """The revisions of the topology at the last ``review`` and ``update``."""
        self._traffic_at: dict[PeerName, float] = {}
        self._unneeded_since: dict[PeerName, float] = {}
        self._lacks_links = False
        self._learning_until = math.inf

    @property
    def is_partial(self) -> bool:
        """Whether the cluster is too large for a full mesh."""
        return bool(self._rings)

    @property
    def is_fulfilled(self) -> bool:
        """Whether all desired links exist, so that changes of distant links can wait for the ``review``."""
        planned = self.planned()
        if planned is None or self._followed_hosts != self._topology.hosts_revision:
            return False
        missing = (planned - self._links.not_stale) & self._topology.peers.keys()
        return not (missing or self._lacks_links or self._cut_off)

    def is_learning(self, now: float) -> bool:
        """Whether much of the topology is still in flight. Links chosen from a part would soon be closed."""
        return now < self._learning_until and len(self._topology.placeholders) > MIN_WORKING_LINKS

    def update(self, discovered: Mapping[Address, PeerName], now: float) -> None:
        """Follow the topology, in which hosts without a link have the ``discovered`` addresses."""
        self._followed, self._followed_hosts = self._topology.revision, self._topology.hosts_revision
        present = self._topology.peers.keys()
        if len(present) > 1:
            self._learning_until = min(self._learning_until, now + MAX_LEARNING)
        lost = {host: self._lost_at.get(host, now) for host in sorted(self._hosts - present)[:MAX_PEERS]}
        self._lost_at = {host: since for host, since in lost.items() if now < since + SEARCH}
        self._hosts = present | self._lost_at.keys()
        if len(self._hosts) <= self._config.full_mesh_limit:
            self._rings = {}
        elif self._rings.keys() != self._hosts:
            self._rings, self._reviewed = ring_neighbours(self._hosts), -1
        current: dict[PeerName, list[Address]] = {}
        for address, host in discovered.items():
            current.setdefault(host, []).append(address)
        self._addresses = {host: at for host, at in self._addresses.items() if host in self._hosts} | current
        if self.is_partial:
            kept = self.last_addresses if len(self.last_addresses) <= 2 * MAX_PEERS else {}
            self.last_addresses = kept | {host: addresses[0] for host, addresses in current.items()}
        working = sum(link.state is LinkState.ESTABLISHED for link in self._links.up.values())
        self._lacks_links = working < MIN_WORKING_LINKS and len(self._links.up) < MAX_FALLBACK_LINKS

    def note_traffic(self, hosts: Iterable[PeerName], now: float) -> bool:
        """Containers here exchange packets with these hosts. Returns whether that needs further links."""
        times = dict.fromkeys(hosts, now)
        needs_more = any(self.need(host) is not Need.LINK for host in times)
        self._traffic_at |= times
        return needs_more

    def review(self, routed: Set[PeerName], now: float) -> bool:
        """Follow slow changes. Frames reach the ``routed`` hosts. Returns whether to call ``update``."""
        before, peers = (self.off_rings, self._cut_off), self._topology.peers
        if self._reviewed != self._topology.revision:
            self._reviewed = self._topology.revision
            self.off_rings = peers.keys() - self._reached_over_rings()
            self._cut_off = {
                host
                for host in self.off_rings - routed
                if max(len(peers[host].connections), len(self._links.up)) < MAX_FALLBACK_LINKS
            }
        has_changed = self._followed != self._topology.revision or before != (self.off_rings, self._cut_off)
        return self._expire(now) or has_changed

    def _expire(self, now: float) -> bool:
        idle = [host for host, at in self._traffic_at.items() if now >= at + KEEP_AFTER_TRAFFIC]
        for host in idle:
            del self._traffic_at[host]
        return bool(idle) or now >= min(self._lost_at.values(), default=math.inf) + SEARCH

    def forget(self, host: PeerName) -> None:
        """This host was removed from the cluster."""
        self._hosts.discard(host)

    def end_search(self, addresses: Iterable[Address]) -> None:
        """Do not look for the hosts at these addresses."""
        ended = set(addresses)
        self._addresses = {host: at for host, at in self._addresses.items() if ended.isdisjoint(at)}

    def planned(self) -> frozenset[PeerName] | None:
        """The hosts that need a link; None: all."""
        return frozenset({*self._rings[self._config.name], *self._traffic_at}) if self._rings else None

    def need(self, host: PeerName) -> Need:
        if not self._rings or host in self._rings[self._config.name] or host in self._traffic_at:
            return Need.LINK
        if self._lacks_links or host in self._cut_off or host not in self._topology.peers:
            return Need.FALLBACK
        return Need.NONE

    def lost_addresses(self) -> dict[Address, PeerName]:
        """The last addresses of lost hosts. In a full mesh, ``known_peers`` has them all."""
        lost = self._lost_at if self.is_partial else ()
        return {address: host for host in lost for address in self._addresses.get(host, ())}

    def surplus_links(self, in_use: Set[PeerName], now: float) -> list[Link]:
        """The links to close after a ``review``. The links ``in_use`` carry frames, perhaps as a relay.

        Only the end that dialled closes a link. If the other end disagrees, it dials, and the link stays.
        """
        self._unneeded_since = {
            host: self._unneeded_since.get(host, now)
            for host, link in self._links.up.items()
            if link.outbound and link.hello and link.hello.partial_mesh and self.need(host) is Need.NONE
        }
        due = {host for host, since in self._unneeded_since.items() if now >= since + KEEP_UNNEEDED} - in_use
        if not due or not self._has_enough_ring_links(self._config.name):
            return []
        replaceable = filter(self._has_enough_ring_links, due - self.off_rings)
        return [self._links.up[host] for host in sorted(replaceable)]

    def _has_enough_ring_links(self, host: PeerName) -> bool:
        working = self._topology.graph.mutual_neighbours(host).intersection(self._rings.get(host, ()))
        return len(working) >= MIN_WORKING_LINKS

    def _reached_over_rings(self) -> set[PeerName]:
        reached, frontier = {self._config.name}, [self._config.name]
        for host in frontier:
            for other in self._rings.get(host, ()):
                if other not in reached and self._topology.graph.is_mutual(host, other):
                    reached.add(other)
                    frontier.append(other)
        return reached
