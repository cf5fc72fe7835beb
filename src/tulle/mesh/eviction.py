"""Chooses which neighbour is disconnected for a new host at the connection limit.

Usually all hosts are configured to connect to the same few seed hosts. If these refused all connections at
their limit, later hosts could never join. So if a new host has no other path to us, we make room for it: we
disconnect a neighbour that stays reachable through other peers.
"""

from tulle.mesh.links.connection import Link
from tulle.mesh.links.table import LinkTable
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import Topology


def dispensable(topology: Topology, links: LinkTable, newcomer: PeerName) -> Link | None:
    """The link to close so that ``newcomer`` can connect.

    Of the neighbours that stay reachable, this chooses the one with the most connections; the highest peer ID
    breaks ties. Returns None if ``newcomer`` is already reachable, or if no neighbour would stay reachable.
    """
    me, graph = topology.me.name, topology.graph
    if newcomer in graph.reach(me):
        return None
    sizes = {name: len(topology.peers[name].connections) for name in links.up if name in topology.peers}
    for name in sorted(sizes, key=lambda name: (sizes[name], name), reverse=True):
        if graph.has_other_path(me, name):
            return links.up[name]
    return None
