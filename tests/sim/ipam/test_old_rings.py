"""Each host has addresses on a /24 network, however fragmented and uneven the ring has become."""

from ipaddress import IPv4Network
from random import Random

import pytest
from ipam_cluster import Cluster

from tulle.ipam.allocator import Allocator
from tulle.ipam.config import IpamConfig, Observer, network_range
from tulle.ipam.ring import Entry, Range, Ring
from tulle.mesh.peername import PeerName
from tulle.networks.address_choice import Shares, reserve_of
from tulle.networks.network import Network

RANGE = IPv4Network("10.32.0.0/12")
RESERVE = reserve_of(RANGE)
SHARES = Shares.of(Network(name="shop", subnet="172.30.0.0/24"), RANGE)
CRUMB, OTHERS = 256, (2, 3, 4, 5)


def uneven_cluster() -> Cluster:
    """The reserve consists of small arcs. The first host owns all but one for each other host."""
    whole, reserve, first = network_range(RANGE), network_range(RESERVE), PeerName(1)
    entries = [Entry(token, first, 0, CRUMB) for token in range(*reserve, CRUMB)]
    ring = Ring(*whole, (Entry(whole.start, first, 0, whole.size - reserve.size), *entries), (first,))
    for number in OTHERS:
        start = reserve.start + 21 * number * CRUMB
        ring = ring.grant(Range(start, start + CRUMB), PeerName(number))
    cluster = Cluster(5, str(RANGE))
    for name, host in cluster.hosts.items():
        host.run(Allocator(IpamConfig(name, name, RANGE, RANGE, Observer(), RESERVE), Random(name)))
        host.ipam.adopt_ring(ring, cluster.now)
        cluster.allocate(name, "web")
    cluster.partition([1], OTHERS)
    cluster.run(3600, 30)
    cluster.heal()
    return cluster


def own_addresses(cluster: Cluster) -> list[int]:
    return [len(list(SHARES.of_owner(ipam.ring.owned_ranges(name)))) for name, ipam in cluster.running()]


@pytest.mark.slow
def test_shares_recover_when_the_largest_owner_is_back_and_then_stay() -> None:
    cluster = uneven_cluster()
    assert own_addresses(cluster)[1:] == [0, 0, 0, 0]
    cluster.run(120)
    assert min(own_addresses(cluster)) >= 1
    cluster.run(3 * 3600, 30)
    assert min(own_addresses(cluster)) >= 5
    sent = len(cluster.sent)
    cluster.run(3 * 3600, 30)
    assert len(cluster.sent) == sent


@pytest.mark.slow
def test_lost_requests_are_repeated_less_and_less_often() -> None:
    cluster = uneven_cluster()
    sent = len(cluster.sent)
    for _ in range(360):
        cluster.advance(10)
        cluster.queue.clear()
    assert len(cluster.sent) - sent <= 10 * len(OTHERS)
    cluster.run(1900, 2)
    assert min(own_addresses(cluster)) >= 1


def test_a_requested_block_can_span_several_arcs() -> None:
    cluster = uneven_cluster()
    assert cluster[2].ipam.blocks.request(RESERVE, 2 * CRUMB, cluster.now)
    cluster.settle(2)
    cluster.deliver_all()
    assert own_addresses(cluster)[1] == 1


def test_standby_hosts_have_addresses_for_a_project() -> None:
    """They have never had a container when the active host fails."""
    ring = Ring(*network_range(RANGE)).divide([PeerName(1)])
    cluster = Cluster(3, str(RANGE))
    for name, host in cluster.hosts.items():
        host.run(Allocator(IpamConfig(name, name, RANGE, RANGE, Observer(), RESERVE), Random(name)))
        host.ipam.adopt_ring(ring, cluster.now)
    cluster.heal()
    cluster.run(2)
    assert min(own_addresses(cluster)) >= 4  # both have asked for the same range
    cluster.run(3600, 30)
    assert min(own_addresses(cluster)) >= 8
