"""Which neighbours this host sends an update to, and which it leaves to other hosts."""

from random import Random

import hypothesis.strategies as st
from hypothesis import given

from mesh.builders import edge, make_link, summary
from tulle.mesh.links.table import LinkTable
from tulle.mesh.peername import PeerName
from tulle.mesh.topology import fanout as module
from tulle.mesh.topology.fanout import Fanout
from tulle.mesh.topology.routes import Routes
from tulle.mesh.topology.topology import Topology


def _fanout(me: int, neighbours: dict[int, set[int]], foreign: frozenset[int] = frozenset()) -> Fanout:
    """Peer ``me`` with links to all in ``neighbours``, which say that they have these connections."""
    topology, links = Topology(summary(me, version=0)), LinkTable()
    for number, (peer, others) in enumerate(sorted(neighbours.items()), 1):
        topology.merge([summary(peer, *sorted(others))])
        topology.connect(edge(peer))
        link = make_link(number, peer, is_tulle=peer not in foreign)
        links.add(link)
        links.mark_up(link)
    return Fanout(topology, Routes(topology.graph, PeerName(me)), links, Random(0))


def test_our_own_news_goes_to_all_neighbours() -> None:
    assert _fanout(1, {2: {1}, 3: {1, 2}}).targets(None) == {2, 3}


def test_neighbours_of_the_sender_are_left_to_it() -> None:
    assert _fanout(1, {2: {1, 3}, 3: {1, 2}, 4: {1}}).targets(PeerName(2)) == {4}


def test_news_from_weave_net_goes_to_all_tulle_peers() -> None:
    fanout = _fanout(1, {2: {1, 3, 4}, 3: {1, 2}, 4: {1, 2}}, foreign=frozenset((2,)))
    assert fanout.targets(PeerName(2)) == {3, 4}


def test_weave_net_peers_are_chosen_at_random() -> None:
    peers = {peer: {1} for peer in range(2, 40)}
    fanout = _fanout(1, peers, foreign=frozenset(range(10, 40)))
    chosen = fanout.targets(None)
    assert set(range(2, 10)) < chosen
    assert len(chosen) < 25


@st.composite
def _networks(draw: st.DrawFn) -> dict[int, set[int]]:
    """Connections among peers 1 to 9, alike at both ends."""
    pairs = [(a, b) for a in range(1, 10) for b in range(a + 1, 10)]
    chosen = draw(st.sets(st.sampled_from(pairs)))
    return {name: {a + b - name for a, b in chosen if name in (a, b)} for name in range(1, 10)}


@given(_networks(), st.integers(1, 9))
def test_news_reaches_every_connected_peer(network: dict[int, set[int]], origin: int) -> None:
    at = {me: _fanout(me, {other: network[other] for other in network[me]}) for me in network}
    copies = dict.fromkeys(network, 0)
    heard, waiting = {origin}, [(origin, None)]
    while waiting:
        here, sender = waiting.pop(0)
        for listener in at[here].targets(sender if sender is None else PeerName(sender)):
            copies[listener] += 1
            if listener not in heard:
                heard.add(listener)
                waiting.append((listener, here))
    reachable, frontier = {origin}, {origin}
    while frontier:
        frontier = set().union(*(network[name] for name in frontier)) - reachable
        reachable |= frontier
    assert heard == reachable


def test_in_a_dense_mesh_few_hosts_send_to_the_same_peer() -> None:
    everybody = set(range(1, 22))
    network = {name: everybody - {name} for name in everybody}
    network[21] -= {1}
    network[1] -= {21}
    senders = 0
    for me in range(2, 21):
        fanout = _fanout(me, {other: network[other] for other in network[me]})
        senders += 21 in fanout.targets(PeerName(1))
    assert senders == module.SENDERS_PER_PEER


def test_what_a_new_neighbour_needs_from_us() -> None:
    fanout = _fanout(1, {2: {1, 3}, 3: {1, 2}, 4: {1}})
    assert fanout.must_tell(PeerName(3), None)
    assert not fanout.must_tell(PeerName(3), PeerName(2))
    assert fanout.must_tell(PeerName(4), PeerName(2))
    assert fanout.must_tell(PeerName(4), PeerName(99))


def test_not_neighbours_of_excludes_a_peers_neighbours() -> None:
    fanout = _fanout(1, {2: {1, 3}})
    assert fanout.not_neighbours_of(PeerName(2), map(PeerName, (1, 2, 3, 4))) == {2, 4}
    assert fanout.neighbours_of(PeerName(77)) == fanout.neighbours_of(None) == set()
