"""The random choice of neighbours for gossip."""

from collections import Counter
from random import Random

from mesh.builders import names, summary
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.graph import Graph
from tulle.mesh.topology.random_neighbours import gossip_recipients, random_neighbours
from tulle.mesh.topology.routes import Routes


def _routes(*peers: tuple[int, ...]) -> Routes:
    graph = Graph()
    for name, *others in peers:
        graph.put(summary(name, *others))
    return Routes(graph, PeerName(1))


def test_number_grows_with_the_logarithm() -> None:
    def chosen(count: int) -> int:
        return len(random_neighbours(_routes((1, *range(2, count + 1))), Random(0), range(2, count + 1)))

    assert [chosen(count) for count in (1, 2, 3, 4, 8, 20, 100)] == [0, 1, 2, 3, 6, 8, 13]


def test_chosen_neighbours_are_distinct_and_allowed() -> None:
    routes = _routes((1, *range(2, 40)))
    for seed in range(50):
        chosen = random_neighbours(routes, Random(seed), names(range(2, 30)), skip=PeerName(5))
        assert len(chosen) == len(set(chosen)) == 10
        assert set(chosen) <= set(range(2, 30)) - {5}


def test_bridges_to_many_peers_are_likelier() -> None:
    routes = _routes((1, *range(2, 12)), (2, *range(20, 60)))
    counts = Counter(
        name for seed in range(200) for name in random_neighbours(routes, Random(seed), range(2, 12))[:1]
    )
    assert counts[PeerName(2)] > 100


def test_a_relay_tells_every_neighbour_with_few_links() -> None:
    routes = _routes((1, *range(2, 40)), *((leaf, 1) for leaf in range(2, 40)))
    assert sorted(gossip_recipients(routes, Random(0), range(2, 40), PeerName(5))) == [2, 3, 4, *range(6, 40)]


def test_a_full_mesh_relies_on_random_choice() -> None:
    routes = _routes(*((host, *set(range(1, 17)) - {host}) for host in range(1, 17)))
    assert len(gossip_recipients(routes, Random(0), range(2, 17), None)) == 8
