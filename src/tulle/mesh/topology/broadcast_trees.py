"""Computes this host's position in the broadcast tree of each source, for container frames.

Each source has its own tree. In it, a peer's parent is the neighbour that is one hop nearer to the source;
the lowest peer ID breaks ties. Every peer computes the same trees, but needs only its own parent and
children.

A breadth-first search for each source would take seconds with a thousand peers, whenever two of them connect.
So ``_parents_of_leaf`` finds one receiver's parents in all trees together. It goes through the distances 0,
1, 2 and so on. At each distance, the receiver's neighbours take turns by peer ID, and each becomes the parent
for the remaining sources within that distance of it.

For example, in the cycle 1-2-3-4-1, receiver 1 has the neighbours 2 and 4. At distance 0, each of them
becomes the parent for its own broadcasts. At distance 1, both reach source 3, and 2 becomes the parent.

A host without a daemon is not in the graph, but its kernel still forwards frames. Callers identify it by the
set of its former neighbours. It is a *leaf* in the trees of other sources, and its own tree starts at these
neighbours.

Private methods identify a peer by its bit position, and a set of peers is an integer: ``a & ~b`` is a
difference, and ``bits`` lists the members. ``1 << peer`` is the set of only that peer, and
``_edges[peer]`` is the set of its neighbours.

``_parents_of_leaf`` takes only a receiver's neighbours, so it serves both for a leaf and for a peer in the
graph. Our children follow from it: a neighbour is our child in each tree in which we are its parent.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import cached_property, lru_cache, reduce
from itertools import pairwise
from operator import or_
from typing import NamedTuple

from tulle.mesh.peername import PeerName
from tulle.mesh.topology.graph import Graph, bits
from tulle.mesh.topology.topology import MAX_PEERS


class TreePosition(NamedTuple):
    """The neighbours from which we accept the broadcasts of a source, and to which we forward them."""

    parent: PeerName | None
    children: tuple[PeerName, ...]


NOT_IN_TREE = TreePosition(None, ())


class BroadcastTrees:
    """The trees over connections that carry frames, as ``me`` sees them. Valid until the graph changes."""

    def __init__(self, graph: Graph, me: PeerName) -> None:
        self._names, self._edges, self._bit = graph.names, graph.mutual, graph.bit
        self._me = graph.bit(me)
        self._lower = sum(1 << bit for bit, name in enumerate(graph.names) if name < me)
        """The peers with a lower peer ID, which win over this host as parents."""
        self._within = _within(graph.mutual)
        """``_within[d][peer]`` is the set of peers at most ``d`` hops from ``peer``. The code calls the row
        ``_within[d]`` a ``reach``."""
        self._reachable = 0 if self._me is None else self._within[-1][self._me]
        self._masks: dict[frozenset[PeerName], int] = {}  # the cache of ``_mask``
        self._searches: dict[int, list[int]] = {}  # the cache of ``_search``

    def position(self, source: PeerName) -> TreePosition:
        """Our position in the tree of a source; ``NOT_IN_TREE`` if the source cannot reach us."""
        return self._positions.get(source, NOT_IN_TREE)

    @cached_property
    def _positions(self) -> dict[PeerName, TreePosition]:
        """Our position in the tree of each source.

        Many sources share a position. So the sources are grouped by our parent, and then each of our children
        splits every group into the sources that we forward to it, and the rest.
        """
        if self._me is None:
            return {}
        names, own = self._names, 1 << self._me
        by_parent = self._parents_of_leaf(self._edges[self._me], without=own)
        groups = [(own, NOT_IN_TREE)]  # sets of sources, each with our position in their trees
        groups += [(sources, TreePosition(names[parent], ())) for parent, sources in by_parent.items()]
        for child in sorted(self._sources_by_child, key=names.__getitem__):
            to_child = self._sources_by_child[child]
            for index, (sources, position) in enumerate(groups[:]):  # a copy, because the loop appends
                if forwarded := sources & to_child:
                    children = *position.children, names[child]
                    groups[index] = forwarded, TreePosition(position.parent, children)
                    if rest := sources & ~to_child:
                        groups.append((rest, position))
        return {names[source]: position for sources, position in groups for source in bits(sources)}

    def position_from(self, start: frozenset[PeerName]) -> TreePosition:
        """Our position in the tree of a source without a daemon, whose former neighbours are ``start``.

        If we are one of these neighbours, the parent is None, because the frames come from the source itself.
        """
        me = self._me
        if me is None:
            return NOT_IN_TREE
        # Each round reaches one hop farther from ``start``, until it reaches us.
        nearer = 0  # the peers that the previous round has reached
        for reached in self._search(self._mask(start)):
            if reached & (1 << me):
                level = reached & ~nearer  # the peers at our distance from the source
                farther = self._edges[me] & ~reached  # our neighbours one hop farther, and possible children
                parent = self._lowest(nearer & self._edges[me]) if nearer else None
                rivals = level & self._lower  # as near to the source as we are, and preferred as parents
                children = (self._names[peer] for peer in bits(farther) if not self._edges[peer] & rivals)
                return TreePosition(parent, tuple(sorted(children)))
            nearer = reached
        return NOT_IN_TREE

    def nearest(self, start: frozenset[PeerName], candidates: frozenset[PeerName]) -> PeerName | None:
        """The candidate that is nearest to any peer in ``start``; the lowest peer ID breaks ties.

        If the candidates are the neighbours of a leaf, the result is the leaf's parent for frames from
        ``start``.
        """
        wanted = self._mask(candidates)
        for reached in self._search(self._mask(start)):
            if found := reached & wanted:
                return self._lowest(found)
        return None

    def sources_for_leaf(self, neighbours: frozenset[PeerName]) -> frozenset[PeerName]:
        """The sources in whose trees we are the parent of a leaf with these neighbours."""
        sources = 0 if self._me is None else self._parents_of_leaf(self._mask(neighbours)).get(self._me, 0)
        return frozenset(self._names[source] for source in bits(sources))

    def behind_children(
        self, among: frozenset[PeerName]
    ) -> Mapping[PeerName, Mapping[PeerName, frozenset[PeerName]]]:
        """Find out behind which of our children the peers in ``among`` are, in each source's tree.

        ``result[source][child]`` has the peers that get the source's frames through that child.
        """
        chosen, names = self._mask(among), self._names
        behind: dict[PeerName, dict[PeerName, list[PeerName]]] = defaultdict(lambda: defaultdict(list))
        for peer, by_child in self._sources_through_children(chosen).items():
            if chosen & (1 << peer):
                for child, sources in by_child.items():
                    for source in bits(sources):
                        behind[names[source]][names[child]].append(names[peer])
        return {
            source: {child: frozenset(peers) for child, peers in by_child.items()}
            for source, by_child in behind.items()
        }

    def children_toward_leaves(
        self, leaves: Iterable[frozenset[PeerName]]
    ) -> Mapping[PeerName, set[PeerName]]:
        """By source, our children through which its frames reach any of these leaves.

        Each leaf is given as the set of its neighbours.
        """
        parents: dict[int, int] = defaultdict(int)  # the sources for which each peer is a leaf's parent
        for neighbours in {self._mask(neighbours) for neighbours in leaves}:
            for peer, sources in self._parents_of_leaf(neighbours).items():
                parents[peer] |= sources
        by_source: dict[PeerName, set[PeerName]] = defaultdict(set)
        all_parents = sum(1 << peer for peer in parents)
        for peer, by_child in self._sources_through_children(all_parents).items():
            for child, sources in by_child.items():
                for source in bits(sources & parents.get(peer, 0)):
                    by_source[self._names[source]].add(self._names[child])
        return by_source

    def _parents_of_leaf(self, neighbours: int, without: int = 0) -> dict[int, int]:
        """The parents of a receiver with these ``neighbours``, in the trees of all sources except
        ``without``.

        ``result[neighbour]`` is the set of sources for which that neighbour is the parent.
        """
        unassigned = self._reachable & ~without
        candidates = sorted(bits(neighbours), key=self._names.__getitem__) if unassigned else []
        by_parent: dict[int, int] = defaultdict(int)
        if not candidates:
            return by_parent
        for reach in self._within:
            for peer in candidates:
                if sources := reach[peer] & unassigned:
                    by_parent[peer] |= sources
                    unassigned ^= sources  # removes them
        return by_parent

    @cached_property
    def _sources_by_child(self) -> dict[int, int]:
        """``result[child]`` is the set of sources whose frames we forward to that neighbour."""
        if self._me is None:
            return {}
        by_child = {}
        for child in bits(self._edges[self._me]):
            # Sources that are the child's neighbours send to it themselves. We are one of them.
            parents = self._parents_of_leaf(self._edges[child], without=self._edges[child] | (1 << child))
            by_child[child] = (1 << self._me) | parents.get(self._me, 0)
        return by_child

    def _sources_through_children(self, among: int) -> dict[int, dict[int, int]]:
        """``result[peer][child]`` is the set of sources whose frames reach the peer through that child of
        ours.

        The result covers the peers in ``among``, and the peers on our shortest paths to them. Each peer's
        entry follows from the entries of its parents, so the nearest peers are computed first.
        """
        by_peer: dict[int, dict[int, int]] = {}
        for distance, level in enumerate(self._on_paths_to(among), start=1):
            for peer in bits(level):
                if distance == 1:  # our own neighbour: the only child through which it is reached is itself
                    sources = self._sources_by_child.get(peer, 0)
                    by_child = {peer: sources} if sources else {}
                else:
                    by_child = self._combine_parents(peer, by_peer)
                if by_child:
                    by_peer[peer] = by_child
        return by_peer

    def _on_paths_to(self, among: int) -> list[int]:
        """The peers on our shortest paths to the peers in ``among``: one set for each distance, from 1 on."""
        reached = [] if self._me is None else [reach[self._me] for reach in self._within]
        # Go from the farthest level inwards. A peer is on a path if it is in ``among``, or has a neighbour
        # in ``behind``: the peers of the next farther level that are on a path.
        paths, behind = [], 0
        for nearer, farther in reversed(list(pairwise(reached))):
            level = farther & ~nearer  # the peers at exactly this distance from us
            behind = level & (among | _union(self._edges, behind))
            paths.append(behind)
        return paths[::-1]

    def _combine_parents(self, peer: int, by_peer: Mapping[int, Mapping[int, int]]) -> dict[int, int]:
        """This peer's entry of ``_sources_through_children``, from the entries of the nearer peers.

        A source's frames reach the peer through the same child of ours as they reach the peer's parent in
        that source's tree. So each neighbour passes on its entry for the sources whose parent it is.
        """
        neighbours = sorted(bits(self._edges[peer]), key=self._names.__getitem__)
        unassigned = 0  # the sources that reach any of these neighbours through us
        for parent in neighbours:
            for sources in by_peer.get(parent, {}).values():
                unassigned |= sources
        by_child: dict[int, int] = defaultdict(int)
        for parent in neighbours:
            if not unassigned:
                break
            # Find the sources that are nearer to this neighbour than to the peer. The neighbours come in the
            # order of peer IDs, so this neighbour is the parent for those that are still unassigned.
            nearer = 0
            for reach in self._within:
                nearer |= reach[parent] & ~reach[peer]
            nearer &= unassigned
            unassigned ^= nearer  # removes them
            for child, sources in by_peer.get(parent, {}).items():
                if sources & nearer:
                    by_child[child] |= sources & nearer
        return by_child

    def _mask(self, names: frozenset[PeerName]) -> int:
        """The reachable subset of these peers, as a bit set."""
        mask = self._masks.get(names)
        if mask is None:
            known = (bit for name in names if (bit := self._bit(name)) is not None)
            mask = self._masks[names] = sum(1 << bit for bit in known) & self._reachable
        return mask

    def _lowest(self, mask: int) -> PeerName | None:
        """The lowest peer ID in this set; None if it is empty."""
        return min((self._names[bit] for bit in bits(mask)), default=None)

    def _search(self, start: int) -> list[int]:
        """``result[d]`` is the set of peers at most ``d`` hops from any peer in ``start``."""
        found = self._searches.get(start)
        if found is None:
            found = self._searches[start] = [_union(reach, start) for reach in self._within] if start else []
        return found


_adjacent = lru_cache(maxsize=MAX_PEERS)(bits)
"""``bits`` with a cache, because most peers have the same neighbours as in the last computation."""


def _within(edges: list[int]) -> list[list[int]]:
    """Compute the table ``BroadcastTrees._within``.

    At each further distance, a peer reaches everything that its neighbours have reached. This repeats until
    nothing changes. A peer that has reached all ``connected`` peers is skipped, which makes a full mesh
    cheap.
    """
    all_peers = (1 << len(edges)) - 1
    connected = _union(edges, all_peers)  # the peers that have any neighbour
    adjacent = [  # each peer's neighbours as a list; not needed for a peer that is next to all others
        _adjacent(neighbours) if (neighbours | (1 << peer)) != connected else []
        for peer, neighbours in enumerate(edges)
    ]
    within = [[1 << peer for peer in range(len(edges))]]  # at distance 0, each peer reaches only itself
    # ``following`` is the next row, here for distance 1.
    following = [own | neighbours for own, neighbours in zip(within[0], edges, strict=True)]
    while following != within[-1]:
        within.append(following)
        following = [
            reach if reach == connected else reduce(or_, map(following.__getitem__, adjacent[peer]), reach)
            for peer, reach in enumerate(following)
        ]
    return within


def _union(sets: list[int], peers: int) -> int:
    """The union of ``sets[peer]`` for all of these peers."""
    if peers.bit_count() == 1:  # the usual case: the search from one source
        return sets[peers.bit_length() - 1]
    union = 0
    for peer in bits(peers):
        union |= sets[peer]
    return union
