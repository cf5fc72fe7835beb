"""The IPAM bootstrap among hosts that meet one after the other, in random orders of events.

One host is launched without peers, Weave Net or tulle, and so divides the range alone. Others are launched
with its address, and perhaps with more.
"""

import os
from random import Random

import pytest
from ipam_cluster import Cluster

from tulle.ipam.allocator import Allocator
from tulle.ipam.config import Consensus, IpamConfig
from tulle.ipam.election import ALL_VOTES_TIMEOUT
from tulle.mesh.peername import PeerName
from tulle.sim.weave_net import WeaveNetElection

ORDERS = int(os.environ.get("TULLE_ORDERS", "300"))
"""How many orders are tried."""


class WeaveNet(Allocator):
    """An allocator that divides the range as Weave Net does."""

    election = WeaveNetElection


class Meeting(Cluster):
    """Hosts that connect one pair after the other. ``targets``: the peers that each was launched with."""

    def __init__(self, targets: dict[int, list[int]], first: int, weave_net: bool, seed: int) -> None:
        self.links: set[frozenset[int]] = set()
        self.targets: dict[int, list[int]] = {}
        super().__init__(len(targets), "10.32.0.0/27", lambda _number: Consensus(), seed)
        if weave_net:
            alone = IpamConfig(PeerName(first), 1, self.net, self.subnet, Consensus(1))
            self[first].run(WeaveNet(alone, Random(seed)))
        self.targets = targets
        self.reachability()

    def connected(self, a: PeerName, b: PeerName) -> bool:
        seen, frontier = {int(a)}, [int(a)]
        while frontier:
            here = frontier.pop()
            near = {other for link in self.links if here in link for other in link} - seen
            seen |= near
            frontier += near
        return int(b) in seen

    def reachability(self) -> None:
        for host, peers in self.targets.items():
            found = {PeerName(peer) for peer in peers if frozenset((host, peer)) in self.links}
            own = peers.count(host)
            missing = len(peers) - own - len(found)
            self[host].ipam.expect_voters(len(peers), own, frozenset(found), missing)
        super().reachability()


def random_targets(order: list[int], rng: Random) -> dict[int, list[int]]:
    """The peers with which each host is launched. The first host in ``order`` has none."""
    kind = rng.choice(("first", "earlier", "others", "all"))
    targets: dict[int, list[int]] = {order[0]: []}
    for position, host in enumerate(order[1:], 1):
        targets[host] = {
            "first": order[:1],
            "earlier": rng.sample(order[:position], rng.randrange(1, position + 1)),
            "others": [other for other in order if other != host],
            "all": order,
        }[kind]
    return targets


def seeds_of_rings(seed: int, connects_within: float) -> set[tuple[PeerName, ...]]:
    """The seeds of the hosts' rings after all are connected, in a random order of events."""
    rng = Random(seed)
    order = rng.sample(range(1, 6), rng.randrange(3, 6))
    order = [sorted(order).index(host) + 1 for host in order]
    cluster = Meeting(random_targets(order, rng), order[0], rng.random() < 0.5, seed)
    pairs = [frozenset((one, other)) for one in order for other in order if one < other]
    events = [(rng.random() ** 2 * connects_within, "link", pair) for pair in pairs]
    events += [(rng.random() ** 2 * connects_within, "need", frozenset((host,))) for host in order]
    started_at = cluster.now.mono
    for at, what, hosts in sorted(events, key=lambda event: event[0]):
        while cluster.now.mono < started_at + at:
            cluster.advance(rng.choice((0.05, 0.5)))
            for _ in range(rng.randrange(8)):
                if cluster.queue:
                    cluster.deliver(rng.randrange(len(cluster.queue)))
        if what == "link":
            cluster.links |= {hosts}
            cluster.reachability()
        else:
            (host,) = hosts
            cluster.allocate(host, "box")
    cluster.run(30)
    assert cluster.queue == []
    return {ipam.ring.seeds for _, ipam in cluster.running()}


@pytest.mark.slow
@pytest.mark.parametrize("part", range(3))
def test_ipam_bootstraps_only_once(part: int) -> None:
    for seed in range(part, ORDERS, 3):
        found = seeds_of_rings(seed, ALL_VOTES_TIMEOUT * 0.9)
        assert len(found) == 1, f"seed {seed}: {found}"
        assert found != {()}, f"seed {seed}: nobody divided it"
