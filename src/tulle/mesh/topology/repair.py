"""Requests missing descriptions of peers, and corrects wrong descriptions of this peer.

A *description* is a peer's versioned list of its own links. It is missing while other peers list a connection
to that peer, but the peer's own description has not arrived.
"""

import math
from collections.abc import Callable
from random import Random

from tulle.mesh.links.table import LinkTable
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.routes import Routes
from tulle.mesh.topology.topology import Topology

REQUEST_SECONDS = 1.0  # the first interval between requests, which doubles each time
MAX_REQUEST_SECONDS = 30.0
MAX_REQUESTED = 64  # descriptions that are requested together
CORRECTION_SECONDS = 1.0  # the first interval between corrections, which doubles each time
MAX_CORRECTION_SECONDS = 30.0


class MissingPeers:
    """Requests missing descriptions until they arrive.

    Peers reply to an outdated description with their newer one. So a request is simply an empty description
    of the missing peer. It goes to the next hop to that peer, which is the most likely to have the
    description, or to a random tulle neighbour if the next hop does not run tulle.
    """

    def __init__(
        self,
        topology: Topology,
        routes: Routes,
        links: LinkTable,
        rng: Random,
        request: Callable[[PeerName, PeerName], None],
    ) -> None:
        """``request`` takes the neighbour to ask, and the missing peer."""
        self._topology = topology
        self._routes = routes
        self._links = links
        self._rng = rng
        self._request = request
        self._interval = REQUEST_SECONDS
        self.due = math.inf

    def topology_changed(self, mono: float) -> None:
        """Schedule a request if descriptions are missing."""
        if self.due == math.inf and self._missing():
            self._interval = REQUEST_SECONDS
            self.due = mono + self._interval

    def tick(self, mono: float) -> None:
        if mono < self.due:
            return
        missing = sorted(self._missing())
        natives = sorted(self._links.natives())
        self._interval = min(2 * self._interval, MAX_REQUEST_SECONDS)
        self.due = mono + self._interval if missing else math.inf
        if not natives:  # there is no tulle neighbour to ask
            return
        for name in missing[:MAX_REQUESTED]:
            hop = self._routes.unicast_all.get(name)  # the next hop for gossip
            self._request(hop if hop in natives else self._rng.choice(natives), name)

    def _missing(self) -> set[PeerName]:
        """The peers whose descriptions are missing.

        They include peers that are known only from a handshake, and whose link closed before they described
        themselves. Until then, such a peer has version 0.
        """
        undescribed = {name for name, peer in self._topology.peers.items() if peer.version == 0}
        return self._topology.placeholders | (undescribed - self._links.up.keys() - {self._topology.me.name})


class SelfCorrections:
    """Decides when to send our own description again after others sent a wrong one.

    After a restart, one correction is enough: others still had the description from our previous run. If two
    hosts have the same peer ID, they correct each other for ever, so the interval grows.
    """

    def __init__(self) -> None:
        self.due = math.inf
        self._interval = 0.0
        self._allowed_at = -math.inf  # the earliest time for another correction

    def contradicted(self, mono: float) -> None:
        """A peer sent a description of us that is not ours."""
        if mono > self._allowed_at + 2 * MAX_CORRECTION_SECONDS:  # a long quiet time resets the backoff
            self._interval = 0.0
        if self.due == math.inf:
            self.due = max(mono, self._allowed_at)
            self._interval = min(max(2 * self._interval, CORRECTION_SECONDS), MAX_CORRECTION_SECONDS)
            self._allowed_at = self.due + self._interval

    def tick(self, mono: float) -> bool:
        """Whether to send our description now."""
        if mono < self.due:
            return False
        self.due = math.inf
        return True
