"""Small clusters that behave like large clusters."""

import itertools
import os
import random
from collections.abc import Sequence

from lab.host import Host
from tulle.daemon.node_parts import PARTIAL_MESH_VARIABLE
from tulle.mesh.peername import PeerName, name_bytes
from tulle.mesh.topology.rings import RINGS, ring_neighbours

OWN_LOAD = 2
"""Processes per CPU that a test keeps busy itself."""


class PartialMeshHost(Host):
    """Its daemon forms a partial mesh at any size, and closes unused links within seconds."""

    def environment(self) -> dict[str, str]:
        return super().environment() | {PARTIAL_MESH_VARIABLE: "1"}


def scattered_peer_ids(size: int, *sites: Sequence[int]) -> list[str]:
    """Peer IDs with which the hosts of a site (indexes) are no ring neighbours, as in large clusters."""
    rng = random.Random(0)
    pairs = [pair for site in sites for pair in itertools.combinations(site, 2)]
    while True:
        names = [PeerName(2 << 40 | rng.getrandbits(40)) for _ in range(size)]
        neighbours = ring_neighbours(names)
        is_scattered = all(names[one] not in neighbours[names[other]] for one, other in pairs)
        if is_scattered and min(map(len, neighbours.values())) >= RINGS:
            return [name_bytes(name).hex(":") for name in names]


def idle_peers(host: Host) -> set[str]:
    """The hosts to which it has no link, because it needs none."""
    router = host.report()["Router"]
    return {peer["NickName"] for peer in router["Peers"] if peer["Name"] in router["IdlePeers"]}


def under_load(seconds: float) -> float:
    """A time limit for an idle machine, extended by the load of this machine."""
    return seconds * max(1.0, os.getloadavg()[0] / OWN_LOAD / (os.cpu_count() or 1))
