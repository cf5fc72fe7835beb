"""The addresses that a host stores, and its search for lost hosts."""

import math

import pytest

from mesh.builders import edge, summary
from mesh.dialing.dials import failed_dials
from mesh.stage import Stage
from tulle.mesh.config import MeshConfig
from tulle.mesh.dialing.address_book import SAVE_SECONDS, AddressBook
from tulle.mesh.dialing.search import MAX_NEW_LINKS, MIN_RETRY_INTERVAL
from tulle.mesh.mesh_events import (
    AddressBookChanged,
    CloseLink,
    Dial,
    HostAddresses,
    KnownPeersChanged,
    LinkUp,
)
from tulle.mesh.peername import PeerName
from tulle.mesh.topology.topology import MAX_PEERS, Topology
from tulle.mesh.views import DialFailure
from tulle.node.records import address_book_record, restored_address_book

ONE, TWO = PeerName(1), PeerName(2)
HERE, THERE = ("10.0.0.1", 6783), ("10.0.0.2", 6783)
LOST = {PeerName(host): HostAddresses(dialled=((f"10.{host}.0.1", 6783),)) for host in range(100, 200)}


def book_with(*peers: int) -> tuple[AddressBook, Topology]:
    topology = Topology(summary(9000))
    topology.merge(summary(peer) for peer in peers)
    return AddressBook(MeshConfig(PeerName(9000), "me", 1), topology), topology


def test_several_connections_are_saved_together() -> None:
    book, _ = book_with()
    assert book.next_deadline() == math.inf
    for now, (peer, address) in enumerate([(ONE, HERE), (TWO, THERE)], 10):
        book.note_link(peer, address, outbound=True)
        book.follow_topology(now)
    assert book.collect(9.9 + SAVE_SECONDS) == []
    assert KnownPeersChanged({ONE: HERE, TWO: THERE}) in book.collect(10 + SAVE_SECONDS)
    book.note_link(ONE, HERE, outbound=True)
    book.follow_topology(20)
    assert book.collect(30) == []


def test_the_oldest_lost_hosts_are_dropped_at_the_limit() -> None:
    book, _ = book_with(1)
    for number in range(1, MAX_PEERS + 11):
        book.note_link(PeerName(number), HERE, outbound=True)
    book.follow_topology(0)
    assert list(book.entries) == list(book.last_links) == [1, *range(12, MAX_PEERS + 11)]


def test_only_removed_and_undescribed_hosts_leave_with_the_topology() -> None:
    book, topology = book_with(1)
    topology.merge([summary(2, edge(3))])
    for peer in (1, 2, 3):
        book.note_reported(PeerName(peer), [(f"10.0.0.{peer}", 6783)], [])
    book.remove(TWO)
    assert book.collect(0) == [AddressBookChanged({ONE: HostAddresses(dialled=(HERE,))})]
    assert book.hosts() == {1, 2, 3}
    topology.collect_garbage()
    book.follow_topology(0)
    assert book.hosts() == {ONE}


def test_a_host_that_moves_withdraws_its_former_address() -> None:
    book, _ = book_with(1)
    book.note_announced(ONE, HostAddresses((HERE,)))
    book.note_reported(ONE, [HERE], [HERE])
    book.note_announced(ONE, HostAddresses((THERE,)))
    assert book.owners([ONE]) == {THERE: ONE}


def test_the_book_survives_a_restart() -> None:
    entries = {ONE: HostAddresses((HERE, ("2001:db8::1", 7000)), "10.0.0.0/24", (HERE,), (THERE,))}
    record = address_book_record(entries)
    assert restored_address_book([(record.kind, record.key, record.value)]) == entries
    assert restored_address_book([(record.kind, record.key, b"[[")]) == {}


@pytest.mark.slow
def test_all_lost_hosts_are_swept_nearest_first_and_then_take_turns() -> None:
    stage = Stage(address_book=LOST)
    stage.mesh.set_local_ips({"10.150.0.2"}, stage.now)
    swept = failed_dials(stage, 3)
    assert swept[0] == ("10.150.0.1", 6783)
    assert len(set(swept)) == len(LOST)
    retried = failed_dials(stage, 240)
    assert set(retried) == set(swept)
    assert len(retried) <= 240 / MIN_RETRY_INTERVAL + 1


@pytest.mark.slow
def test_hosts_that_are_gone_for_good_do_not_delay_a_later_search() -> None:
    stage = Stage(address_book=LOST)
    stage.mesh.connect([], True, stage.now)
    failed_dials(stage, 310)
    stage.mesh.connect(["10.0.0.2"], False, stage.now)
    stage.pass_time(0.2)
    link = stage.dialled(THERE)
    stage.receive_hello(link, 2)
    stage.mesh.connect([], True, stage.now)
    failed_dials(stage, 1)
    stage.mesh.closed(link, "reset", stage.now)
    assert all(THERE in failed_dials(stage, 55) for _ in range(4))


def test_a_sweep_opens_few_links_if_all_its_dials_succeed() -> None:
    stage = Stage(address_book=LOST)
    stage.mesh.connect([], True, stage.now)
    for event in stage.pass_time(3):
        if isinstance(event, Dial):
            stage.dialled(event.target)
    assert len(stage.mesh.links()) == MAX_NEW_LINKS


def test_the_search_never_ends_even_if_dials_are_refused() -> None:
    """A host behind NAT cannot wait for the other daemon to dial."""
    stage = Stage()
    stage.mesh.closed(stage.meet(2), "reset", stage.now)
    failed_dials(stage, 4000, DialFailure.CLOSED)
    assert THERE in failed_dials(stage, 50, DialFailure.CLOSED)
    assert stage.mesh.target_views() == []
    stage.mesh.forget(["10.0.0.2"], stage.now)
    assert failed_dials(stage, 100) == []


def _met(stage: Stage) -> list[KnownPeersChanged]:
    return [event for event in stage.pass_time(10) if isinstance(event, KnownPeersChanged)]


def test_a_mesh_saves_the_addresses_of_its_neighbours() -> None:
    stage = Stage()
    stage.meet(2)
    assert _met(stage) == [KnownPeersChanged({TWO: THERE})]
    stage.mesh.forget(["10.0.0.2"], stage.now)
    assert _met(stage) == [KnownPeersChanged({})]


def test_a_mesh_remembers_the_port_that_it_dialled() -> None:
    stage = Stage()
    stage.mesh.connect(["10.0.0.2:7000"], False, stage.now)
    stage.pass_time(0.1)
    link = stage.dialled(("10.0.0.2", 7000))
    stage.receive_hello(link, 2)
    assert _met(stage) == [KnownPeersChanged({TWO: ("10.0.0.2", 7000)})]
    stage.mesh.closed(link, "reset", stage.now)
    stage.mesh.connect([], True, stage.now)
    stage.meet(2)
    assert _met(stage) == []


def test_a_restarted_mesh_dials_them_immediately_and_accepts_only_the_expected_peer() -> None:
    for peer in (2, 8):
        stage = Stage(name=5, known_peers={TWO: THERE})
        stage.mesh.connect([], True, stage.now)
        assert [event for event in stage.pass_time(0.2) if isinstance(event, Dial)] == [Dial(THERE)]
        stage.receive_hello(stage.dialled(THERE), peer)
        events = stage.mesh.collect()
        assert any(isinstance(event, LinkUp) for event in events) is (peer == 2)
        assert any(isinstance(event, CloseLink) for event in events) is (peer != 2)


def test_after_a_minute_without_an_answer_they_are_not_shown_any_more() -> None:
    stage = Stage(known_peers={TWO: THERE})
    stage.mesh.connect([], True, stage.now)
    stage.pass_time(1)
    stage.mesh.dial_failed(THERE, "connection refused", stage.now, DialFailure.CLOSED)
    assert len(stage.mesh.target_views()) == 1
    for _ in range(20):
        stage.pass_time(5)
        stage.mesh.dial_failed(THERE, "connection refused", stage.now, DialFailure.CLOSED)
    assert stage.mesh.target_views() == []


def test_without_discovery_nobody_is_looked_for() -> None:
    stage = Stage(discovery=False, known_peers={TWO: THERE})
    stage.mesh.connect([], True, stage.now)
    link = stage.meet(3)
    stage.tell(link, 3, summary(3, version=1))
    events = stage.pass_time(20)
    assert not [event for event in events if isinstance(event, Dial)]


def test_a_removed_peer_is_not_remembered() -> None:
    stage = Stage()
    stage.mesh.closed(stage.meet(2), "reset", stage.now)
    _met(stage)
    stage.mesh.connector.forget_peer(TWO)
    assert _met(stage) == [KnownPeersChanged({})]


def test_forgetting_a_lost_host_spares_other_hosts_with_its_address() -> None:
    replacement, other_site = PeerName(3), PeerName(4)
    behind_nat = HostAddresses(announced=(THERE,), guessed=(("192.0.2.1", 6783),))
    stage = Stage(known_peers={TWO: THERE}, address_book={other_site: behind_nat})
    stage.receive_hello(stage.accept((THERE[0], 40000)), replacement)
    stage.mesh.forget([THERE[0]], stage.now)
    (saved,) = [event for event in stage.pass_time(1) if isinstance(event, AddressBookChanged)]
    assert saved.entries.keys() == {replacement, other_site}


def test_hosts_that_have_left_do_not_accumulate() -> None:
    stage = Stage()
    for peer in LOST:
        stage.mesh.connector.peer_left(peer)
    stage.pass_time(1)
    assert not stage.mesh.connector.status.left
