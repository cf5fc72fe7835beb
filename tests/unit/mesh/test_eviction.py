"""Which link is closed to make room for a new host."""

import hypothesis.strategies as st
from hypothesis import given

from mesh.builders import edge, make_link, summary
from mesh.stage import Stage
from tulle.mesh.eviction import dispensable
from tulle.mesh.links.table import LinkTable
from tulle.mesh.mesh_events import CloseLink
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.graph import Graph
from tulle.mesh.topology.topology import Topology

EDGES = st.sets(st.tuples(st.integers(1, 6), st.integers(1, 6)).filter(lambda pair: pair[0] != pair[1]))


def _graph(edges: set[tuple[int, int]]) -> Graph:
    graph = Graph()
    for name in range(1, 7):
        graph.put(summary(name, *sorted(b for a, b in edges if a == name)))
    return graph


@given(EDGES)
def test_another_path_excludes_the_direct_connection(edges: set[tuple[int, int]]) -> None:
    mutual = {(a, b) for a, b in edges if (b, a) in edges}
    for a in range(1, 7):
        for b in range(1, 7):
            if a != b:
                rest = _graph(mutual - {(a, b), (b, a)})
                found = _graph(edges).has_other_path(PeerName(a), PeerName(b))
                assert found is (PeerName(b) in rest.reach(PeerName(a)))


def _ring_of_three_and_a_loner() -> tuple[Topology, LinkTable]:
    """We (1) are connected to 2, 3 and 4; so are 2 and 3 to each other, and 3 to 5."""
    topology = Topology(summary(1, 2, 3, 4))
    topology.merge([summary(2, 1, 3), summary(3, 1, 2, 5), summary(4, 1), summary(5, 3)])
    links = LinkTable()
    for number in (2, 3, 4):
        link = make_link(number, number)
        links.add(link)
        links.mark_up(link)
    return topology, links


def test_the_link_to_the_best_connected_neighbour_with_another_path_is_closed() -> None:
    topology, links = _ring_of_three_and_a_loner()
    spare = dispensable(topology, links, PeerName(9))
    assert spare is links.up[PeerName(3)]


def test_no_link_is_closed_for_a_peer_with_another_path() -> None:
    topology, links = _ring_of_three_and_a_loner()
    assert dispensable(topology, links, PeerName(5)) is None


def test_a_neighbour_without_another_path_keeps_its_link() -> None:
    topology, links = _ring_of_three_and_a_loner()
    topology.merge([summary(2, 1, version=2), summary(3, 1, edge(2), version=2)])
    assert dispensable(topology, links, PeerName(9)) is None


def test_at_the_limit_a_new_host_replaces_a_neighbour_with_another_path() -> None:
    stage = Stage(conn_limit=2)
    two, three = stage.meet(2), stage.meet(3)
    stage.tell(two, 2, summary(2, 1, 3, version=3))
    stage.tell(three, 3, summary(3, 1, 2, version=3))
    stage.meet(9)
    closed = [event.link for event in stage.mesh.collect() if isinstance(event, CloseLink)]
    assert closed == [three]
    assert {view.peer for view in stage.mesh.links()} == {2, 9}
