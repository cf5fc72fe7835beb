"""Chooses random neighbours for gossip."""

import math
from collections import Counter
from collections.abc import Collection
from random import Random

from tulle.mesh.peername import PeerName
from tulle.mesh.topology.routes import Routes
from tulle.mesh.topology.topology import MAX_PEERS


def random_neighbours(
    routes: Routes,
    rng: Random,
    allowed: Collection[PeerName],
    skip: PeerName | None = None,
    limit: int = MAX_PEERS,
) -> list[PeerName]:
    """About 2 log2(number of peers) neighbours out of ``allowed``, without ``skip``, up to ``limit``.

    A neighbour that is the next hop to many peers is more likely to be chosen. So gossip also crosses the few
    connections between well-connected groups.
    """
    hops = routes.unicast_all
    weights = {hop: peers for hop, peers in Counter(hops.values()).items() if hop != skip and hop in allowed}
    count = min(int(2 * math.log2(len(hops) + 1)), len(weights), limit)
    candidates = sorted(weights)
    if count == len(candidates):
        return candidates
    chosen = []
    for _ in range(count):
        picked = rng.choices(candidates, [weights[name] for name in candidates])[0]
        candidates.remove(picked)
        chosen.append(picked)
    return chosen


def gossip_recipients(
    routes: Routes, rng: Random, allowed: Collection[PeerName], skip: PeerName | None
) -> list[PeerName]:
    """The neighbours that get new gossip: the ``random_neighbours``, and all neighbours with few links.

    "Few" is fewer than the number of random neighbours. Random choice reaches a host reliably only if many
    peers can choose it, and a host behind NAT may have only the link to its relay.
    """
    chosen = random_neighbours(routes, rng, allowed, skip)
    others = sorted(set(allowed).difference(chosen, (skip,)))
    return chosen + [peer for peer in others if routes.link_count(peer) < len(chosen)]
