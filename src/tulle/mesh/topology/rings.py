"""Arranges hosts on hash rings, from which each host derives its neighbours and its monitors, the hosts that
probe it every second.

Each of the three rings has all hosts, in a different pseudo-random order. The links between adjacent hosts
form a graph of degree six whose diameter grows with the logarithm of its size. A join changes the links of
six other hosts, whatever the size. The hash is part of the protocol: all hosts must compute the same rings.
"""

from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b
from struct import Struct

from tulle.mesh.peername import PeerName, name_bytes
from tulle.mesh.topology.topology import MAX_PEERS

RINGS = 3
_POSITIONS = Struct(f">{RINGS}Q")
_CIRCUMFERENCE = 1 << 64


@lru_cache(maxsize=2 * MAX_PEERS)
def _positions(host: PeerName) -> tuple[int, ...]:
    """The position of this host on each ring."""
    return _POSITIONS.unpack(blake2b(name_bytes(host), digest_size=_POSITIONS.size).digest())


def ring_neighbours(hosts: Iterable[PeerName]) -> dict[PeerName, set[PeerName]]:
    """For each host, its predecessors and successors on all rings."""
    neighbours: dict[PeerName, set[PeerName]] = {host: set() for host in hosts}
    for ring in range(RINGS):
        order = [host for _, host in sorted((_positions(host)[ring], host) for host in neighbours)]
        for host, successor in zip(order, order[1:] + order[:1], strict=True):
            if host != successor:
                neighbours[host].add(successor)
                neighbours[successor].add(host)
    return neighbours


def site_neighbours(host: PeerName, site: Iterable[PeerName]) -> set[PeerName]:
    """A host's predecessor and successor on the ring of its site.

    That ring has the order of the cluster's first ring, so a cluster with one site needs no further links.
    """
    order = sorted(site, key=lambda other: (_positions(other)[0], other))
    index = order.index(host)
    return {order[index - 1], order[(index + 1) % len(order)]} - {host}


def successors(host: PeerName, candidates: Iterable[PeerName]) -> frozenset[PeerName]:
    """The candidates that follow ``host`` on the rings, and so are its monitors.

    Each ring contributes the first candidate after ``host`` that no earlier ring has contributed.
    """
    return _successors(host, frozenset(candidates))


@lru_cache(maxsize=256)  # asked for every neighbour after every change of the topology
def _successors(host: PeerName, candidates: frozenset[PeerName]) -> frozenset[PeerName]:
    remaining, chosen = set(candidates), set()
    for ring, start in enumerate(_positions(host)[: len(remaining)]):
        _, nearest = min(((_positions(other)[ring] - start) % _CIRCUMFERENCE, other) for other in remaining)
        remaining.remove(nearest)
        chosen.add(nearest)
    return frozenset(chosen)
