"""Computes routes to peers, and the broadcast trees of gossip.

Container frames use only links that are established at both ends (``unicast``, ``trees``). Gossip uses all
open connections (``unicast_all``, ``broadcast_all``).

Routes and trees come from a breadth-first search in which each level is expanded in ascending order of peer
IDs, and the parent of a peer is the peer that reaches it first. So all peers with the same topology compute
the same broadcast trees, and each peer receives exactly one copy.

Each peer has a ``bit`` position in the graph, and a set of peers is a bit mask. ``graph.listed[bit]`` has the
neighbours that a peer reports, and ``graph.mutual[bit]`` the neighbours with a link established at both ends.
"""

from collections.abc import Iterator, Mapping
from functools import reduce
from operator import or_

from tulle.mesh.peername import PeerName
from tulle.mesh.topology.broadcast_trees import BroadcastTrees
from tulle.mesh.topology.graph import Graph, bits


class Routes:
    """The routes of one peer, computed on demand and kept until the graph changes."""

    def __init__(self, graph: Graph, me: PeerName) -> None:
        self._graph = graph
        self._me = me
        # The caches for frames, valid while ``graph.mutual_generation`` has this value. None: not computed.
        self._mutual_generation = -1
        self._unicast: dict[PeerName, PeerName] | None = None
        self._trees: BroadcastTrees | None = None
        # The caches for gossip, valid while ``graph.generation`` has this value.
        self._generation = -1
        self._unicast_all: dict[PeerName, PeerName] | None = None
        self._gossip_children: dict[PeerName, tuple[PeerName, ...]] = {}

    @property
    def unicast(self) -> Mapping[PeerName, PeerName]:
        """Next hop to each peer that container frames can reach: over links established at both ends."""
        self._drop_outdated_frame_routes()
        if self._unicast is None:
            self._unicast = self._search_hops(self._graph.mutual)
        return self._unicast

    @property
    def trees(self) -> BroadcastTrees:
        """The broadcast trees of container frames, over the same links as ``unicast``. The result is valid
        only until the graph changes."""
        self._drop_outdated_frame_routes()
        if self._trees is None:
            self._trees = BroadcastTrees(self._graph, self._me)
        return self._trees

    @property
    def unicast_all(self) -> Mapping[PeerName, PeerName]:
        """Next hop to each peer that gossip can reach: over connections of any state."""
        self._drop_outdated_gossip_routes()
        if self._unicast_all is None:
            self._unicast_all = self._search_hops(self._graph.listed)
        return self._unicast_all

    def neighbours_of(self, peer: PeerName) -> set[PeerName]:
        """The peers with which this peer exchanges frames over a link."""
        return self._graph.mutual_neighbours(peer)

    def link_count(self, peer: PeerName) -> int:
        """How many connections this known peer reports."""
        return self._graph.connections(peer).bit_count()

    def may_have_failed(self, peer: PeerName) -> bool:
        """Whether this peer is ``contradicted``, as after its failure. Never true for this host."""
        return peer != self._me and self._graph.is_contradicted(peer)

    def contradicted(self) -> list[PeerName]:
        """The peers that report a link as established, although the link's other end does not."""
        return self._graph.contradicted()

    def has_lost_half(self, peer: PeerName) -> bool:
        """Whether the other ends deny at least half of the links that this peer reports as established."""
        return self._graph.has_lost_half(peer)

    def avoiding(self, relay: PeerName) -> Mapping[PeerName, PeerName]:
        """Like ``unicast``, without routes through this peer. Not cached."""
        edges = list(self._graph.mutual)
        if (bit := self._graph.bit(relay)) is not None:
            edges[bit] = 0
        return self._search_hops(edges)

    def neighbours_reached_without(self, peer: PeerName) -> set[PeerName]:
        """The neighbours of ``peer`` that our frames can reach without passing through ``peer``. Not cached.

        The result includes this host if it is such a neighbour.
        """
        graph = self._graph
        start, avoided = graph.bit(self._me), graph.bit(peer)
        if start is None or avoided is None:
            return set()
        neighbours = graph.mutual[avoided]
        level = 1 << start
        reached = level | (1 << avoided)  # the search never enters a peer that counts as reached
        while level and (neighbours & ~reached):
            adjacent = reduce(or_, map(graph.mutual.__getitem__, bits(level)))  # all neighbours of the level
            level = adjacent & ~reached
            reached |= level
        return {graph.names[bit] for bit in bits(neighbours & reached)}

    def broadcast_all(self, source: PeerName) -> tuple[PeerName, ...]:
        """The neighbours to which we forward gossip that ``source`` broadcasts."""
        self._drop_outdated_gossip_routes()
        children = self._gossip_children.get(source)
        if children is None:
            children = self._search_children(source)
            if self._graph.bit(source) is not None:
                self._gossip_children[source] = children
        return children

    def _drop_outdated_gossip_routes(self) -> None:
        if self._generation != self._graph.generation:
            self._generation = self._graph.generation
            self._unicast_all = None
            self._gossip_children.clear()

    def _drop_outdated_frame_routes(self) -> None:
        if self._mutual_generation != self._graph.mutual_generation:
            self._mutual_generation = self._graph.mutual_generation
            self._unicast = self._trees = None

    def _search_hops(self, edges: list[int]) -> dict[PeerName, PeerName]:
        """The next hop to each peer that is reachable over ``edges``."""
        names = self._graph.names
        start = self._graph.bit(self._me)
        if start is None:
            return {}
        hops: dict[PeerName, PeerName] = {}
        for bit, new_peers, _ in _expand(self._graph, edges, start):
            if not new_peers:
                continue
            via = hops.get(names[bit])  # None for this host, whose neighbours are their own next hops
            for other in bits(new_peers):
                hops[names[other]] = names[other] if via is None else via
        return hops

    def _search_children(self, source: PeerName) -> tuple[PeerName, ...]:
        """Our children in the tree of this source's gossip broadcasts."""
        graph = self._graph
        me, start = graph.bit(self._me), graph.bit(source)
        if me is None or start is None:
            return ()
        for bit, new_peers, reached in _expand(graph, graph.listed, start):
            if bit == me:
                return tuple(sorted(graph.names[child] for child in bits(new_peers)))
            # Stop early if other peers have already reached all our neighbours, so that we get no children.
            if (reached >> me) & 1 and not (graph.listed[me] & ~reached):
                return ()
        return ()


def _expand(graph: Graph, edges: list[int], start: int) -> Iterator[tuple[int, int, int]]:
    """Search breadth-first from ``start``.

    For each peer, this yields its bit position, the set of peers that it reaches first, and the set of all
    peers that are reached so far.
    """
    names = graph.names
    reached = 1 << start
    level = [start]
    while level:
        next_level = 0
        for bit in level:
            new_peers = edges[bit] & ~reached
            reached |= new_peers
            next_level |= new_peers
            yield bit, new_peers, reached
        level = sorted(bits(next_level), key=names.__getitem__)
