"""Two pairs of hosts have bootstrapped IPAM separately, and then meet."""

from dataclasses import replace
from ipaddress import IPv4Network
from itertools import combinations

import pytest
from ipam_cluster import Cluster

from tulle.ipam.config import Observer, Seed
from tulle.mesh.links.required_settings import Disagreement, as_features, check_settings
from tulle.mesh.peername import PeerName

PAIRS = (PeerName(1), PeerName(2)), (PeerName(3), PeerName(4))


class Pairs(Cluster):
    """A link needs the handshake, and closes on an incompatible ring. ``old``: a host with Weave Net."""

    def __init__(self, seed: int = 0, old: int = 0) -> None:
        self.links = set(map(frozenset, PAIRS))
        super().__init__(4, bootstrap=lambda number: Seed(PAIRS[number > 2]), seed=seed)
        for name, host in self.hosts.items():
            host.config = replace(host.config, may_yield=name != old)
            self.start(name)
            host.ipam.peers.neighbours_with = lambda _, name=name: self._capable_neighbours(name)
        self.run(5)

    def _capable_neighbours(self, name: PeerName) -> set[PeerName]:
        return {peer for peer in self.hosts if self.connected(name, peer) and self[peer].config.may_yield}

    def connected(self, a: PeerName, b: PeerName) -> bool:
        return frozenset((a, b)) in self.links and super().connected(a, b)

    def dial(self, one: int, other: int) -> bool:
        ours, theirs = (self[number].ipam.required_settings() for number in (one, other))
        try:
            check_settings(ours, as_features(theirs), PeerName(other))
            check_settings(theirs, as_features(ours), PeerName(one))
        except Disagreement:
            return False
        self.links.add(frozenset((one, other)))
        self.reachability()
        return True

    def deliver(self, index: int = 0) -> None:
        message, errors = self.queue[index], len(self.dropped_links)
        super().deliver(index)
        if len(self.dropped_links) > errors:
            self.links.discard(frozenset((message.src, message.dst)))
            self.reachability()

    def discover(self) -> None:
        for one, other in 2 * list(combinations(self.hosts, 2)):
            self.run(1)
            self.dial(one, other)
        self.run(10)


@pytest.mark.parametrize("user", [None, 1, 2, 3, 4])
def test_an_unused_ring_yields(user: int | None) -> None:
    cluster = Pairs()
    if user:
        cluster.allocate(user, "early")
    cluster.deliver_all()
    assert cluster.dial(3, 1)
    cluster.discover()
    tickets = {name: cluster.allocate(name, "late") for name in cluster.hosts}
    cluster.run(10)
    assert all(ticket in cluster[name].done for name, ticket in tickets.items())
    assert cluster.agreed()
    assert not cluster.duplicates()
    assert not cluster.dropped_links


@pytest.mark.parametrize("obstacle", ["address", "unreachable owner", "old owner", "isolated network"])
def test_a_ring_that_may_be_in_use_stays(obstacle: str) -> None:
    cluster = Pairs(old=4 if obstacle == "old owner" else 0)
    cluster.allocate(2, "web")
    match obstacle:
        case "address":
            cluster.allocate(4, "db")
        case "unreachable owner":
            cluster.stop(4)
        case "isolated network":
            cluster[3].ipam.owned.set_isolated([IPv4Network("172.18.0.0/16")])
    cluster.deliver_all()
    assert not cluster.dial(3, 1)


def test_a_host_that_missed_the_merge_follows_later() -> None:
    cluster = Pairs()
    cluster.allocate(1, "web")
    assert cluster.dial(3, 1)
    cluster.links.remove(frozenset(PAIRS[1]))
    cluster.reachability()
    cluster.discover()
    assert cluster.agreed()


def test_an_owner_that_lost_its_ring_takes_no_host_to_another_group() -> None:
    cluster = Pairs()
    cluster.allocate(1, "web")
    ipam, config = cluster[3].ipam, cluster[4].config
    ipam.owned.set_isolated([IPv4Network("172.18.0.0/16")])
    cluster.stop(4)
    cluster.links.remove(frozenset(PAIRS[1]))
    cluster[4].config = replace(config, bootstrap=Observer())
    cluster.start(4, lose_disk=True)
    assert cluster.dial(4, 1)
    assert cluster.dial(4, 3)
    cluster.queue = [message for message in cluster.queue if message.src != 3]  # its ring is late
    cluster.run(40)
    assert cluster[4].ipam.ring.seeds == PAIRS[0]
    assert ipam.ring.seeds == PAIRS[1]


@pytest.mark.slow
def test_allocations_during_the_merge_give_no_duplicate_among_connected_hosts() -> None:
    for seed in range(60):
        cluster = Pairs(seed)
        assert cluster.dial(3, 1)
        users = cluster.random.sample(sorted(cluster.hosts), 1 + seed % 3)
        for name in users:
            for _ in range(cluster.random.randrange(4)):
                if cluster.queue:
                    cluster.deliver(cluster.random.randrange(len(cluster.queue)))
            cluster.allocate(name, "web")
        cluster.discover()
        assert len(users) > 1 or cluster.agreed(), seed
        for link in cluster.links:
            one, other = (cluster[name].ipam for name in link)
            assert one.ring.seeds == other.ring.seeds, seed
            assert not set(one.lookup("web")) & set(other.lookup("web")), seed
            assert not one.uses_foreign_addresses, seed
            assert not other.uses_foreign_addresses, seed
