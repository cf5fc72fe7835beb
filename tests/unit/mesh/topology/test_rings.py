"""The rings give every host few neighbours and monitors, and a join changes few of them."""

from collections import Counter

import pytest

from tulle.mesh.peername import PeerName
from tulle.mesh.topology.rings import ring_neighbours, successors


def hosts(count: int) -> list[PeerName]:
    return [PeerName(number) for number in range(1, count + 1)]


@pytest.mark.parametrize("count", [17, 100, 4000])
def test_a_join_changes_the_links_of_at_most_six_hosts(count: int) -> None:
    before, after = ring_neighbours(hosts(count)), ring_neighbours(reversed(hosts(count + 1)))
    assert max(map(len, after.values())) == 6
    assert 2 <= sum(before[host] != after[host] for host in before) <= 6


def test_the_largest_cluster_is_within_the_hop_limit() -> None:
    neighbours, reached = ring_neighbours(hosts(4096)), {PeerName(1)}
    for _ in range(8):
        reached = reached.union(*(neighbours[host] for host in reached))
    assert len(reached) == 4096


@pytest.mark.parametrize("count", [2, 4, 16])
def test_monitoring_is_shared_evenly_in_a_full_mesh(count: int) -> None:
    monitors = [successors(host, set(hosts(count)) - {host}) for host in hosts(count)]
    assert {len(chosen) for chosen in monitors} == {min(3, count - 1)}
    assert max(Counter(monitor for chosen in monitors for monitor in chosen).values()) <= 5
