"""Tables of whole clusters: frames arrive, broadcasts exactly once, also with vanished peers."""

import itertools
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from datapath.network import Network, ip_of, reached
from tulle.datapath.forwarding import PARENT_DELAY, Forwarding, MeshView, build
from tulle.datapath.tables import MAX_CHILDREN, Hop, ShortId, Tables, Tree, sleeve_hop
from tulle.instant import Instant
from tulle.mesh.outages import RESTART, SILENCE
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.graph import Graph
from tulle.mesh.topology.routes import Routes

FULL4 = list(itertools.combinations(range(1, 5), 2))


@st.composite
def connected(draw: st.DrawFn, largest: int = 9) -> list[tuple[int, int]]:
    """Links of a random connected cluster of two hosts or more."""
    count = draw(st.integers(2, largest))
    names = draw(st.permutations(range(1, count + 1)))
    links = {tuple(sorted((names[i], names[draw(st.integers(0, i - 1))]))) for i in range(1, count)}
    extra = st.tuples(st.integers(1, count), st.integers(1, count)).filter(lambda pair: pair[0] < pair[1])
    return sorted(links | set(draw(st.lists(extra, max_size=2 * count))))  # type: ignore[arg-type]


def test_two_hosts() -> None:
    network = Network([(1, 2)])
    there = Hop(ip_of(2), ip_of(1))
    assert network.nodes[1].tables == Tables(
        self_id=ShortId(1),
        direct={ShortId(2): there},
        routes={ShortId(2): there},
        trees={ShortId(1): Tree(None, ((ShortId(2), there),)), ShortId(2): Tree(ip_of(2))},
    )


def test_a_relay_in_the_middle() -> None:
    network = Network([(1, 2), (2, 3)])
    assert network.nodes[1].tables.routes[ShortId(3)] == Hop(ip_of(2), ip_of(1))
    middle = network.nodes[2].tables.trees[ShortId(1)]
    assert middle == Tree(ip_of(1), ((ShortId(3), Hop(ip_of(3), ip_of(2))),))


@given(connected(), st.data())
def test_everything_arrives_once_and_nothing_loops(links: list[tuple[int, int]], data: st.DataObject) -> None:
    network = Network(links, data.draw(st.lists(st.sampled_from(links))))
    for source, target in itertools.permutations(network.nodes, 2):
        assert network.unicast(source, target)
    for source in network.nodes:
        taken = network.broadcast(source)
        assert dict(taken) == {number: 1 for number in network.nodes if number != source}


@given(connected(), st.data())
def test_one_dead_daemon_only_cuts_off_peers_behind_it(
    links: list[tuple[int, int]], data: st.DataObject
) -> None:
    network = Network(links)
    dead = data.draw(st.sampled_from(sorted(network.nodes)))
    network.kill(dead)
    for source in sorted(set(network.nodes) - {dead}):
        group = reached(network.connections, source) if source != dead else set()
        expected = (group - {source, dead}) | ({dead} if _touches(network, group, dead) else set())
        taken = network.broadcast(source)
        assert all(count == 1 for count in taken.values())
        assert expected <= set(taken)
        for target in expected:
            assert network.unicast(source, target)
    heard = network.broadcast(dead)
    assert dict(heard) == {number: 1 for number in network.nodes if number != dead}


def _touches(network: Network, group: set[int], dead: int) -> bool:
    return any(frozenset((number, dead)) in network.links for number in group)


@pytest.mark.slow
@given(connected(), st.data())
def test_many_dead_daemons_cause_neither_loops_nor_duplicates(
    links: list[tuple[int, int]], data: st.DataObject
) -> None:
    network = Network(links)
    for _ in range(3):
        dead = data.draw(st.lists(st.sampled_from(sorted(network.nodes)), max_size=3, unique=True))
        network.kill(*dead)
        for number in data.draw(st.lists(st.sampled_from(sorted(network.nodes)), max_size=2, unique=True)):
            if not network.nodes[number].alive:
                network.revive(number)
        if data.draw(st.booleans()):
            network.converge()
        for source in network.nodes:
            assert all(count == 1 for count in network.broadcast(source).values())
            for target in network.nodes:
                network.unicast(source, target)


def test_no_frame_loops_through_a_daemon_that_started_after_another_exited() -> None:
    network = Network([(1, 2), (1, 6), (2, 4), (3, 4), (3, 6), (4, 5)])
    network.kill(1, 2)
    network.revive(1)
    network.converge()
    network.kill(3)
    assert all(network.unicast(source, 4) for source in (1, 6))


def test_no_frame_loops_when_the_route_around_dead_daemons_fails_too() -> None:
    """The last route to a host goes around those that ended before, as their neighbours' tables say, too."""
    network = Network([(1, 4), (1, 8), (2, 3), (2, 4), (3, 7), (7, 8)])
    network.kill(1, 4)
    network.kill(2, 7)
    for source in network.nodes:
        assert all(network.unicast(source, target) for target in (1, 4))


@pytest.mark.slow
@given(connected(), st.data())
def test_tables_recover_when_all_daemons_are_back(links: list[tuple[int, int]], data: st.DataObject) -> None:
    network = Network(links)
    dead = data.draw(st.lists(st.sampled_from(sorted(network.nodes)), unique=True))
    network.kill(*dead)
    for number in dead:
        network.revive(number)
    network.converge()
    fresh = Network(links)
    for number, node in network.nodes.items():
        assert node.tables == fresh.nodes[number].tables
        assert node.forwarding.without_daemon() == ()


@given(connected(), st.data())
def test_a_new_daemon_keeps_adopted_tables_until_its_first_connection(
    links: list[tuple[int, int]], data: st.DataObject
) -> None:
    network = Network(links)
    number = data.draw(st.sampled_from(sorted(network.nodes)))
    before = network.nodes[number].tables
    network.revive(number)
    me = PeerName(number)
    alone = MeshView(me, {me: ShortId(number)}, {}, Routes(Graph(), me), hops={}, direct={})
    assert network.nodes[number].forwarding.update(alone, network.now) == before


# New parents


def test_while_a_parent_changes_broadcasts_are_accepted_from_nobody() -> None:
    """The daemon may end at once: the tables say when the new parent counts."""
    network = Network([(1, 2), (2, 4), (1, 3), (3, 4)])
    forwarding, source = network.nodes[4].forwarding, ShortId(1)
    changed = network.now.mono
    assert forwarding.tables.accepts(source, ip_of(2), changed)
    network.links -= {frozenset((2, 4))}
    network.converge()
    accepted = {
        (neighbour, later): forwarding.tables.accepts(source, ip_of(neighbour), changed + later)
        for neighbour in (2, 3)
        for later in (0, PARENT_DELAY)
    }
    assert accepted == {(2, 0): False, (2, PARENT_DELAY): False, (3, 0): False, (3, PARENT_DELAY): True}
    other_children = replace(network.picture(4), hops={PeerName(3): network.hop(4, 3)})
    later = Instant(changed + PARENT_DELAY / 2, 0)
    assert not forwarding.update(other_children, later).accepts(source, ip_of(3), later.mono)
    assert forwarding.tables.accepts(source, ip_of(3), changed + PARENT_DELAY)


def test_the_last_parent_is_remembered_while_there_is_no_tree() -> None:
    """The path to the parent fails before the mesh has found another route."""
    network = Network([(1, 2), (2, 4), (1, 3), (3, 4)])
    forwarding, source, changed = network.nodes[4].forwarding, ShortId(1), network.now.mono
    only_other = replace(network.picture(4), hops={PeerName(3): network.hop(4, 3)})
    assert source not in forwarding.update(only_other, network.now).trees
    network.links -= {frozenset((2, 4))}
    network.converge()
    assert not forwarding.tables.accepts(source, ip_of(3), changed)
    assert forwarding.tables.accepts(source, ip_of(3), changed + PARENT_DELAY)


def test_a_parent_with_another_transport_is_accepted_immediately() -> None:
    network = Network([(1, 2)])
    sleeve = {PeerName(2): sleeve_hop(ShortId(2))}
    tables = network.nodes[1].forwarding.update(replace(network.picture(1), hops=sleeve), network.now)
    assert tables.trees[ShortId(2)] == Tree(ShortId(2))
    assert tables.accepts(ShortId(2), ShortId(2), network.now.mono)


# Vanished peers


def test_a_vanished_peer_is_forgotten_after_a_minute_without_an_answer() -> None:
    network = Network(FULL4)
    network.kill(4)
    forwarding = network.nodes[1].forwarding
    assert [peer.name for peer in forwarding.without_daemon()] == [4]
    assert forwarding.echoes_via_relay() == {ShortId(4): False}
    forwarding.outages.answered(ShortId(4), 50)
    assert forwarding.next_deadline() == 50 + SILENCE
    assert not forwarding.expire(Instant(50 + SILENCE - 1, 0))
    assert forwarding.expire(Instant(50 + SILENCE, 0))
    tables = forwarding.update(network.picture(1), network.now)
    assert ShortId(4) not in {*tables.routes, *tables.trees, *tables.direct}
    assert forwarding.next_deadline() == float("inf")


def test_a_vanished_peer_that_answers_is_forgotten_if_no_connection_is_expected() -> None:
    network = Network(FULL4)
    network.kill(4)
    forwarding = network.nodes[1].forwarding
    forwarding.outages.answered(ShortId(4), 1, expects=lambda ip: False)
    forwarding.outages.answered(ShortId(4), 2)
    assert not forwarding.expire(Instant(50, 0))
    for second in (50, 55):
        forwarding.outages.answered(ShortId(4), second, expects=lambda ip: False)
    assert not forwarding.expire(Instant(50 + RESTART - 1, 0))
    assert forwarding.expire(Instant(50 + RESTART, 0))


def test_a_vanished_peer_can_be_removed_by_a_user() -> None:
    network = Network(FULL4)
    network.kill(4)
    forwarding = network.nodes[1].forwarding
    assert forwarding.forget(PeerName(4), None)
    assert not forwarding.forget(PeerName(4), None)
    assert ShortId(4) not in forwarding.update(network.picture(1), network.now).routes


def test_a_recent_neighbour_keeps_its_broadcast_trees() -> None:
    """Its daemon died, and we have noticed before the others."""
    network = Network(FULL4)
    before = network.nodes[2].tables
    network.nodes[1].alive = False
    network.connections[2] -= {1}
    picture = network.picture(2)
    assert picture.routes.unicast[PeerName(1)] == 3
    recent = replace(picture, recent={PeerName(1): network.hop(2, 1)})
    assert network.nodes[2].forwarding.update(recent, network.now).trees == before.trees
    assert network.nodes[2].forwarding.update(picture, network.now).trees != before.trees


def test_a_vanished_peer_is_forgotten_if_another_peer_has_its_short_id() -> None:
    network = Network(FULL4)
    network.kill(4)
    picture = network.picture(1)
    taken = {**picture.short_ids, PeerName(4): ShortId(9), PeerName(3): ShortId(4)}
    tables = network.nodes[1].forwarding.update(replace(picture, short_ids=taken), network.now)
    assert network.nodes[1].forwarding.without_daemon() == ()
    assert tables.routes[ShortId(4)] == Hop(ip_of(3), ip_of(1))


def test_a_vanished_peer_without_a_connection_gets_echoes_over_relays() -> None:
    network = Network([(1, 2), (2, 3)])
    network.kill(3)
    assert network.nodes[1].forwarding.echoes_via_relay() == {ShortId(3): True}
    assert network.nodes[2].forwarding.echoes_via_relay() == {ShortId(3): False}


def test_a_link_lost_shortly_before_its_peer_still_counts() -> None:
    """The order of events when a daemon dies: first our own link to it goes, then the others notice."""
    network = Network(FULL4)
    picture = network.picture(1)
    without = {name: hop for name, hop in picture.direct.items() if name != 4}
    forwarding = network.nodes[1].forwarding
    forwarding.update(replace(picture, direct=without, hops=without), network.now)
    network.kill(4)
    assert forwarding.echoes_via_relay() == {ShortId(4): False}
    assert dict(network.broadcast(1)) == {2: 1, 3: 1, 4: 1}


def test_a_peer_that_gave_up_our_link_just_before_its_daemon_died_is_reached_over_a_relay() -> None:
    """Its last words and its end arrive within one update of the tables."""
    network = Network([(1, 2), (2, 3), (1, 3)])
    network.connections[1] -= {3}
    network.nodes[1].forwarding.update(network.picture(1), network.now)
    network.links -= {frozenset((1, 3))}
    network.connections[3] -= {1}
    network.nodes[3].forwarding.update(network.picture(3), network.now)
    network.kill(3)
    assert network.nodes[1].tables.routes[ShortId(3)] == network.hop(1, 2)
    assert dict(network.broadcast(1)) == {2: 1, 3: 1}


def test_a_host_is_reached_through_the_kernel_of_its_only_neighbour() -> None:
    """The relay's other neighbours notice its end one after another. So for a moment, each sends to the next
    one."""
    network = Network([(1, 2), (1, 3), (2, 3), (3, 4)])
    before = {number: network.nodes[number].tables.routes[ShortId(4)] for number in (1, 2)}
    network.nodes[3].alive = False
    for number, other in ((1, 2), (2, 1)):
        reported = network.connections
        network.connections = {**reported, number: reported[number] - {3}}
        network.nodes[number].forwarding.update(network.picture(number), network.now)
        assert network.nodes[number].tables.routes[ShortId(4)] == network.hop(number, other)
        network.connections = reported
    network.converge()
    assert {number: network.nodes[number].tables.routes[ShortId(4)] for number in (1, 2)} == before
    assert dict(network.broadcast(4)) == {1: 1, 2: 1, 3: 1}
    assert dict(network.broadcast(1)) == {2: 1, 3: 1, 4: 1}


@pytest.mark.gate
def test_a_relay_gets_no_frames_that_it_could_read() -> None:
    """The daemon that would decrypt them has stopped, and WireGuard encrypts only as far as the relay."""
    network = Network([(1, 2), (2, 3)])
    relays = {PeerName(2): sleeve_hop(ShortId(2))}
    forwarding = network.nodes[1].forwarding
    assert forwarding.update(replace(network.picture(1), relays=relays), network.now).routes[ShortId(3)]
    network.nodes[3].alive = False
    network.connections[2] = network._neighbours(2)
    tables = forwarding.update(replace(network.picture(1), relays=relays), network.now)
    assert ShortId(3) not in tables.routes
    assert network.broadcast(3)[1] == 1


def test_a_relay_without_a_daemon_gets_no_frames_that_only_wireguard_encrypts() -> None:
    network = Network([(1, 2), (1, 3), (2, 3), (3, 4)])
    relays = {PeerName(other): sleeve_hop(ShortId(other)) for other in (2, 3)}
    forwarding = network.nodes[1].forwarding
    before = forwarding.update(replace(network.picture(1), relays=relays), network.now).routes
    assert before[ShortId(4)] == sleeve_hop(ShortId(3))
    network.nodes[3].alive = False
    network.connections |= {number: network._neighbours(number) for number in (1, 2)}
    picture = replace(network.picture(1), relays={PeerName(2): relays[PeerName(2)]})
    assert forwarding.update(picture, network.now).routes[ShortId(4)] == before[ShortId(4)]


def test_the_last_wireguard_neighbour_without_a_daemon_is_no_relay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{Network.__module__}.ip_of", lambda number: f"240.0.0.{number}")
    network = Network([(1, 2), (2, 3)])
    relay = sleeve_hop(ShortId(2))
    network.nodes[1].forwarding.update(replace(network.picture(1), relays={PeerName(2): relay}), network.now)
    network.kill(2)
    assert network.nodes[1].tables.routes[ShortId(3)] == relay


def test_a_daemon_that_restarts_when_another_has_just_died_keeps_sending_there() -> None:
    """It stopped when it had lost the link, but the others still reported theirs."""
    network = Network(FULL4)
    before = network.nodes[1].tables.routes
    network.nodes[4].alive = False
    network.connections[1] -= {4}
    recent = replace(network.picture(1), recent={PeerName(4): network.hop(1, 4)})
    assert recent.routes.unicast[PeerName(4)] != 4
    network.nodes[1].forwarding.update(recent, network.now)
    network.revive(1)
    network.converge()
    assert network.nodes[1].tables.routes == before
    assert dict(network.broadcast(1)) == {2: 1, 3: 1, 4: 1}


def test_old_news_of_a_connection_does_not_lose_a_vanished_peer() -> None:
    """A peer that restarted is connected again, and the others still know what it reported before."""
    network = Network(FULL4)
    before = dict(network.connections)
    network.kill(4)
    routes = network.nodes[1].tables.routes
    network.connections = {**before, 1: before[1] - {4}}
    network.nodes[1].forwarding.update(network.picture(1), network.now)
    assert network.nodes[1].forwarding.without_daemon() == ()
    network.converge()
    assert network.nodes[1].tables.routes == routes
    assert dict(network.broadcast(1)) == {2: 1, 3: 1, 4: 1}


def test_an_adopted_peer_that_does_not_answer_is_forgotten() -> None:
    hop = Hop(ip_of(2), ip_of(1))
    old = Tables(ShortId(1), {ShortId(2): hop}, {ShortId(2): hop}, {ShortId(2): Tree(ip_of(2))})
    forwarding = Forwarding(Instant(0, 0), old)
    assert forwarding.tables == old
    assert forwarding.expire(Instant(SILENCE, 0))
    assert forwarding.without_daemon() == ()


# Limits


@pytest.mark.slow
def test_a_tree_fits_the_kernels_limit() -> None:
    network = Network([(1, number) for number in range(2, MAX_CHILDREN + 20)])
    children = network.nodes[1].tables.trees[ShortId(1)].children
    assert len(children) == MAX_CHILDREN


def test_two_peers_at_one_address_get_one_copy() -> None:
    network = Network([(1, 2), (1, 3)])
    picture = network.picture(1)
    same = {name: Hop(ip_of(2), ip_of(1)) for name in picture.hops}
    tables = build(replace(picture, hops=same), ())
    assert len(tables.trees[ShortId(1)].children) == 1


def test_two_peers_reached_by_the_sleeve_get_a_copy_each() -> None:
    links = [(1, 2), (1, 3)]
    tables = Network(links, links).nodes[1].tables
    assert tables.trees[ShortId(1)] == Tree(
        None, ((ShortId(2), sleeve_hop(ShortId(2))), (ShortId(3), sleeve_hop(ShortId(3))))
    )
    assert tables.trees[ShortId(2)] == Tree(ShortId(2), ((ShortId(3), sleeve_hop(ShortId(3))),))


def test_a_direct_path_only_transports_frames_to_its_peer() -> None:
    network = Network([(1, 2), (2, 3), (3, 4)])
    far, picture = sleeve_hop(ShortId(3)), network.picture(1)
    tables = build(replace(picture, direct_paths={PeerName(3): far}), ())
    assert tables.routes[ShortId(3)] == far
    assert tables.routes[ShortId(4)] == network.hop(1, 2)
    assert tables.trees == network.nodes[1].tables.trees


def test_a_direct_path_is_used_for_a_vanished_peer() -> None:
    """The relay that both ends knew was restarted, and has met one of them again."""
    network = Network([(1, 2), (2, 3)])
    far = sleeve_hop(ShortId(3))
    forwarding = network.nodes[1].forwarding
    network.kill(3)
    direct_paths = {PeerName(3): far}
    known = {name: one for name, one in network.picture(1).short_ids.items() if name != PeerName(3)}
    picture = replace(network.picture(1), short_ids=known, direct_paths=direct_paths, direct=direct_paths)
    tables = forwarding.update(picture, network.now)
    assert tables.direct[ShortId(3)] == far, "the kernel goes on testing it"
    assert tables.routes[ShortId(3)] == far
    assert forwarding.update(network.picture(1), network.now).routes[ShortId(3)] == network.hop(1, 2)


def test_an_established_neighbour_needs_no_direct_path() -> None:
    network = Network([(1, 2), (2, 3)])
    picture = replace(network.picture(1), direct_paths={PeerName(2): sleeve_hop(ShortId(2))})
    assert build(picture, ()).routes == network.nodes[1].tables.routes


def test_peers_without_a_short_id_are_left_out() -> None:
    network = Network([(1, 2), (2, 3)])
    picture = network.picture(1)
    ids = {name: one for name, one in picture.short_ids.items() if name != 2}
    tables = build(replace(picture, short_ids=ids), ())
    assert set(tables.routes) == {3}
    assert set(tables.trees) == {1, 3}
    assert tables.trees[ShortId(1)].children == ()


def test_a_hop_that_has_fallen_silent_does_not_wait_for_the_link() -> None:
    network = Network([(1, 2), (2, 3), (1, 3)])
    forwarding = network.nodes[1].forwarding
    network.kill(3)
    forwarding.outages.answered(ShortId(3), network.now.mono)
    network.revive(3)
    network.links.remove(frozenset((1, 3)))
    network.connections = {1: frozenset({2}), 2: frozenset({1, 3}), 3: frozenset({2})}
    tables = forwarding.update(network.picture(1), network.now, silent={ShortId(3)})
    assert tables.routes[ShortId(3)] == network.hop(1, 2)


@pytest.mark.parametrize("kernel_answers", [True, False])
def test_a_working_hop_waits_for_the_link_to_a_restarted_daemon(kernel_answers: bool) -> None:
    network = Network([(1, 2), (2, 3), (1, 3)])
    forwarding = network.nodes[1].forwarding
    network.kill(3)
    network.revive(3)
    if kernel_answers:
        forwarding.outages.answered(ShortId(3), network.now.mono)
        network.nodes[3].forwarding.outages.answered(ShortId(1), network.now.mono)
    network.links.remove(frozenset((1, 3)))
    network.converge()
    assert forwarding.tables.routes[ShortId(3)] == network.hop(1, 3 if kernel_answers else 2)
    assert network.nodes[3].tables.routes[ShortId(1)] == network.hop(3, 1 if kernel_answers else 2)

    network.now = network.now.later(RESTART)
    forwarding.expire(network.now)
    network.converge()
    assert forwarding.tables.routes[ShortId(3)] == network.hop(1, 2)
