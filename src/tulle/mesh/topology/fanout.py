"""Decides to which neighbours we forward a change of the topology, so that each peer gets only few copies.

The *sender* is the neighbour from which we have received the change. If it runs tulle:

- The tulle peers that have a link to the sender get the change from the sender. We skip them.
- Each other tulle peer gets it from two of the sender's neighbours. All peers compute the same two
  (``_is_our_turn``).

Weave Net follows no such rule. So a change from a Weave Net sender goes to all our tulle neighbours, and our
Weave Net neighbours get changes at random.

A link on which frames have stopped stays in the topology until it times out. This module treats it as
missing, because no change is expected to arrive over it.
"""

from collections.abc import Iterable
from random import Random

from tulle.mesh.links.table import LinkTable
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.graph import bits
from tulle.mesh.topology.random_neighbours import random_neighbours
from tulle.mesh.topology.routes import Routes
from tulle.mesh.topology.topology import Topology

SENDERS_PER_PEER = 2
"""How many peers forward a change to the same neighbour."""


class Fanout:
    """Applies these rules to the current topology, and remembers which of its links have failed."""

    def __init__(self, topology: Topology, routes: Routes, links: LinkTable, rng: Random) -> None:
        self._topology = topology
        self._routes = routes
        self._links = links
        self._rng = rng
        self._me = topology.me.name
        self._failed: dict[PeerName, set[PeerName]] = {}
        """For each peer, the other ends of its links that have failed. Some may have recovered."""

    def link_failed(self, one: PeerName, other: PeerName) -> None:
        for name, far_end in ((one, other), (other, one)):
            self._failed[name] = self._failed_neighbours(name) | {far_end}

    def forget(self, names: Iterable[PeerName]) -> None:
        """These peers were removed from the topology."""
        for name in names:
            self._failed.pop(name, None)

    def _failed_neighbours(self, name: PeerName) -> set[PeerName]:
        """The peers to which this peer still lists a link that has failed, and is not established again."""
        if name not in self._failed:
            return set()
        listed = self._failed[name] & self._topology.peers[name].neighbours
        is_established_at_both_ends = self._topology.graph.is_mutual
        return {other for other in listed if not is_established_at_both_ends(name, other)}

    def targets(self, sender: PeerName | None) -> set[PeerName]:
        """The neighbours to which we forward a change from ``sender`` (None: our own change)."""
        natives = self._links.natives()  # our tulle neighbours
        weave_peers = self._links.up.keys() - natives
        chosen = natives  # for our own change, or a change from Weave Net
        if sender in natives:
            linked_to_sender = self.neighbours_of(sender)
            forwarders = self._topology.graph.mask(natives & linked_to_sender)
            chosen = {name for name in natives - linked_to_sender if self._is_our_turn(name, forwarders)}
        if weave_peers:
            random = random_neighbours(self._routes, self._rng, self._links.up.keys(), sender)
            chosen |= weave_peers.intersection(random)
        return chosen - {sender}

    def must_tell(self, neighbour: PeerName, sender: PeerName | None) -> bool:
        """Whether a new neighbour depends on us for changes from ``sender``."""
        natives = self._links.natives()
        if sender not in natives:  # our own change, or a change from Weave Net, goes to all tulle neighbours
            return True
        linked_to_sender = self.neighbours_of(sender)
        forwarders = self._topology.graph.mask((natives & linked_to_sender) - {neighbour})
        return neighbour not in linked_to_sender and self._is_our_turn(neighbour, forwarders)

    def neighbours_of(self, name: PeerName | None) -> set[PeerName]:
        """The peers that this peer has connections to, except over failed links."""
        peer = self._topology.peers.get(name) if name is not None else None
        return peer.neighbours - self._failed_neighbours(peer.name) if peer else set()

    def not_neighbours_of(self, name: PeerName, names: Iterable[PeerName]) -> frozenset[PeerName]:
        """The peers in ``names`` that are not connected to this peer, and so do not send it their
        descriptions directly."""
        return frozenset(names) - self.neighbours_of(name)

    def _is_our_turn(self, neighbour: PeerName, forwarders: int) -> bool:
        """Whether we are one of the peers that forward changes to this neighbour.

        ``forwarders`` is a bit set of our tulle neighbours that have got the change from its sender too, and
        so could forward it instead of us. The forwarders are sorted in a different order for each neighbour,
        which distributes the work. All peers compute the same order, so at least one forwards the change.
        """
        graph = self._topology.graph
        ours = _rank(self._me, neighbour)
        failed = graph.mask(self._failed_neighbours(neighbour))
        with_working_link = forwarders & graph.connections(neighbour) & ~failed
        before_us = 0
        for bit in bits(with_working_link):
            if _rank(graph.names[bit], neighbour) < ours:
                before_us += 1
            if before_us >= SENDERS_PER_PEER:
                return False
        return True


def _rank(forwarder: PeerName, receiver: PeerName) -> int:
    """A 64-bit hash that orders the peers that may forward changes to ``receiver``. The lowest values
    forward. The factors only mix the bits, but must be the same on all hosts."""
    mixed = forwarder ^ (receiver * 0x9E3779B1)
    return (mixed * 0xC2B2AE3D27D4EB4F) & 0xFFFFFFFFFFFFFFFF
