import math
from ipaddress import IPv4Address, IPv4Interface, IPv4Network

import pytest

from ipam.builders import NOW, A, B, C, Desk, config, span
from tulle.errors import BadMessage, UserError
from tulle.ipam import released, weave
from tulle.ipam.allocator import Allocator
from tulle.ipam.config import Consensus, Observer, Seed
from tulle.ipam.ring import Entry, Range, Ring
from tulle.ipam.ring_messages import RING_QUERY, STATE
from tulle.ipam.stored_addresses import HELD, RELEASED, RING, VOTE
from tulle.mesh.channel import NO_KEYS, Broadcast, Gossip, Unicast
from tulle.mesh.outages import ABSENCE
from tulle.mesh.peername import PeerName

TWO = Seed((A, B))


def told(ipam: Allocator) -> list[object]:
    """What is in the outbox, decoded; it is emptied."""
    said: list[object] = [
        (item.dst, weave.decode_direct(item.payload)) if isinstance(item, Unicast) else item
        for item in ipam.outbox
    ]
    ipam.outbox.clear()
    return said


def state(ring: Ring) -> bytes:
    """Gossip of B with this ring."""
    return weave.encode_state(weave.State({B: "h2"}, None, ring), B, NOW.wall)


def divided(*peers: PeerName) -> Ring:
    """The range of these tests, divided among peers."""
    return Ring(*span("10.32.0.0", "10.32.0.255")).divide(peers)


def direct(message: weave.Direct) -> bytes:
    return weave.encode_direct(message, B, NOW.wall)


# -- allocating


def test_the_first_address_of_the_subnet_comes_first_and_the_same_one_again() -> None:
    desk = Desk()
    assert desk.allocate(1, "a") == IPv4Interface("10.32.0.1/24")
    assert desk.allocate(2, "b") == IPv4Interface("10.32.0.2/24")
    assert desk.allocate(3, "a") == IPv4Interface("10.32.0.1/24")
    assert desk.ipam.lookup("a") == [IPv4Interface("10.32.0.1/24")]
    assert desk.ipam.held() == {
        "a": [IPv4Interface("10.32.0.1/24")],
        "b": [IPv4Interface("10.32.0.2/24")],
    }


def test_released_addresses_come_last_and_the_oldest_first_even_after_a_restart() -> None:
    desk, subnet = Desk(), "10.32.0.0/29"
    for ticket, ident in enumerate("abc"):
        desk.allocate(ticket, ident, subnet)
    for ident in "bca":
        desk.ipam.release(ident, None, NOW)
    assert desk.allocate(10, "d", subnet).ip == IPv4Address("10.32.0.4")
    desk = desk.restarted()
    given = [desk.allocate(ticket, f"new{ticket}", subnet).ip.packed[-1] for ticket in range(11, 16)]
    assert given == [5, 6, 2, 3, 1]
    assert not any(kind == RELEASED for kind, _ in desk.disk)


def test_only_the_latest_releases_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(released, "MAX_RELEASED", 2)
    desk, given = Desk(), []
    for ticket in range(7):
        given.append(desk.allocate(ticket, "a").ip.packed[-1])
        desk.ipam.release("a", None, NOW)
    assert given == [1, 2, 3, 1, 2, 3, 1]
    candidates = [IPv4Address(f"10.32.0.{last}") for last in (1, 2, 3)]
    assert [address.packed[-1] for address in desk.ipam.owned.released.last(candidates)] == [2, 3, 1]


def test_a_slash_29_has_six_addresses() -> None:
    desk = Desk(config("10.32.0.0/29"))
    got = [desk.allocate(number, f"c{number}", "10.32.0.0/29") for number in range(7)]
    assert [str(one.ip) for one in got[:6]] == [f"10.32.0.{number}" for number in range(1, 7)]
    assert got[6] is None
    assert "no address is free in 10.32.0.0/29" in str(desk.failed[6])
    assert "this host" in str(desk.failed[6])


def test_each_subnet_has_addresses_of_its_own() -> None:
    desk = Desk()
    assert desk.allocate(1, "a", "10.32.0.0/25") == IPv4Interface("10.32.0.1/25")
    assert desk.allocate(2, "a", "10.32.0.128/25") == IPv4Interface("10.32.0.129/25")
    assert desk.ipam.lookup("a", IPv4Network("10.32.0.128/25")) == [IPv4Interface("10.32.0.129/25")]


@pytest.mark.parametrize("subnet", ["10.33.0.0/24", "10.0.0.0/8", "10.32.0.0/31", "10.32.0.4/32"])
def test_subnets_without_addresses_to_give_are_refused(subnet: str) -> None:
    desk = Desk()
    desk.allocate(1, "a", subnet)
    assert isinstance(desk.failed[1], UserError)
    assert desk.failed[1].status == 400


def test_the_record_is_handed_out_with_the_answer() -> None:
    ipam = Desk().ipam
    ipam.allocate(1, "a", IPv4Network("10.32.0.0/24"), NOW)
    kinds = [type(event).__name__ for event in ipam.collect()]
    assert kinds.index("Save") < kinds.index("Done")


def test_a_released_address_is_free_again_and_its_record_gone() -> None:
    desk = Desk()
    desk.allocate(1, "a")
    assert desk.ipam.release("a", None, NOW) == [IPv4Interface("10.32.0.1/24")]
    assert desk.ipam.release("a", None, NOW) == []
    desk.settle()
    assert not any(kind == HELD for kind, _ in desk.disk)
    assert desk.allocate(2, "b") == IPv4Interface("10.32.0.2/24")
    assert desk.claim(3, "c", "10.32.0.1/24") == IPv4Interface("10.32.0.1/24")


def test_a_cancelled_request_is_never_answered() -> None:
    desk = Desk(config(bootstrap=Observer()))
    desk.allocate(1, "a")
    desk.ipam.cancel(1)
    desk.ipam.merge("weave", state(divided(A)), B, False, NOW)
    desk.settle()
    assert desk.done == {}
    assert desk.failed == {}
    assert desk.ipam.held() == {}


def test_the_first_prefetch_waits_for_the_ring() -> None:
    desk = Desk(config(bootstrap=Consensus(3)))
    desk.ipam.prime(1, NOW)
    desk.settle()
    assert desk.done == {}
    alone = Desk()
    alone.ipam.prime(1, NOW)
    alone.settle()
    assert alone.done == {1: None}


# -- claiming


def test_a_free_address_can_be_claimed_once() -> None:
    desk = Desk()
    assert desk.claim(1, "a", "10.32.0.9/24") == IPv4Interface("10.32.0.9/24")
    assert desk.claim(2, "a", "10.32.0.9/24") == IPv4Interface("10.32.0.9/24")
    desk.claim(3, "b", "10.32.0.9/24")
    assert "for b: a on this host" in str(desk.failed[3])
    got = [desk.allocate(10 + number, f"c{number}").ip for number in range(9)]
    assert got[-1] == IPv4Address("10.32.0.10")


def test_an_address_outside_the_range_is_only_noted() -> None:
    desk = Desk(config(bootstrap=Consensus(3)))
    assert desk.claim(1, "a", "192.168.1.7/24") == IPv4Interface("192.168.1.7/24")
    assert desk.restarted().ipam.lookup("a") == [IPv4Interface("192.168.1.7/24")]
    assert desk.ipam.release("a", IPv4Address("192.168.1.7"), NOW)


def test_a_claim_before_the_ring_exists_waits_for_it() -> None:
    desk = Desk(config(bootstrap=Consensus(3)))
    assert desk.claim(1, "a", "10.32.0.9/24") is None
    desk.ipam.merge("weave", state(divided(A)), B, False, NOW)
    desk.settle()
    assert desk.done[1] == IPv4Interface("10.32.0.9/24")


def test_a_prefix_length_that_is_none_is_refused() -> None:
    desk = Desk()
    desk.claim(1, "a", "10.32.0.9/33")
    assert "0 to 32" in str(desk.failed[1])


# -- talking


def test_before_the_ring_an_elector_sends_its_votes_and_an_observer_nothing() -> None:
    (payload,) = Desk(config(bootstrap=Consensus(3))).ipam.encode_all("weave", NOW)
    assert weave.decode_state(payload).votes == {}
    (payload,) = Desk(config(bootstrap=Observer())).ipam.encode_all("weave", NOW)
    assert weave.decode_state(payload).votes is None


def test_with_a_ring_the_votes_are_not_sent_any_more() -> None:
    (payload,) = Desk(config(bootstrap=TWO)).ipam.encode_all("weave", NOW)
    decoded = weave.decode_state(payload)
    assert decoded.votes is None
    assert decoded.ring == divided(A, B)


def test_gossip_waits_until_records_are_on_disk() -> None:
    desk = Desk()
    desk.ipam.allocate(1, "a", IPv4Network("10.32.0.0/24"), NOW)
    assert desk.ipam.encode_all("weave", NOW) == []
    desk.settle()
    assert desk.ipam.encode_all("weave", NOW) != []
    assert told(desk.ipam) == [Broadcast(STATE), Gossip(STATE)]


def test_no_keys_give_no_payload() -> None:
    assert Desk().ipam.encode_some("weave", NO_KEYS, NOW) == []


def test_an_observer_can_request_the_bootstrap() -> None:
    asker = Desk(config(bootstrap=Observer(), me=B))
    asker.allocate(1, "a")
    assert told(asker.ipam) == [Broadcast(RING_QUERY)]
    (question,) = asker.ipam.encode_some("weave", RING_QUERY, NOW)
    elector = Desk(config(bootstrap=Consensus(3)))
    assert elector.ipam.merge("weave", question, B, False, NOW).received == STATE
    assert not elector.ipam.status().paxos
    elector.ipam.merge("weave", question, B, True, NOW)
    elector.settle()
    assert told(elector.ipam) == [Broadcast(STATE)]
    assert (VOTE, "vote") in elector.disk


def test_a_peer_without_a_ring_gets_ours() -> None:
    desk = Desk(config(bootstrap=TWO))
    question = weave.encode_state(weave.State(), C, NOW.wall)
    desk.ipam.merge("weave", question, C, False, NOW)
    desk.settle()
    assert told(desk.ipam) == []
    desk.ipam.merge("weave", question, C, True, NOW)
    desk.settle()
    ((to, answer),) = told(desk.ipam)  # type: ignore[misc]
    assert to == C
    assert isinstance(answer, weave.RingUpdate)


def test_a_peer_with_an_outdated_ring_gets_ours() -> None:
    desk = Desk(config(bootstrap=TWO))
    old = desk.ipam.ring
    desk.ipam.receive("weave", direct(weave.SpaceRequest(span("10.32.0.5", "10.32.0.5"))), C, NOW)
    desk.settle()
    told(desk.ipam)
    desk.ipam.merge("weave", state(old), B, False, NOW)
    desk.settle()
    assert told(desk.ipam) == []
    taken = Ring(old.start, old.end, (Entry(old.start, B, 1, 0), old.entries[1]), old.seeds)
    desk.ipam.merge("weave", state(taken), B, False, NOW)
    desk.settle()
    ((to, answer),) = told(desk.ipam)  # type: ignore[misc]
    assert to == B
    assert isinstance(answer, weave.RingUpdate)
    assert answer.state.ring is not None
    assert answer.state.ring.owner(old.start) == A
    assert answer.state.ring.entries[0].version == 2


def test_only_new_gossip_is_forwarded() -> None:
    desk = Desk(config(bootstrap=TWO))
    news = desk.ipam.ring.transfer(B, C)
    assert desk.ipam.merge("weave", state(news), C, False, NOW).fresh == STATE
    assert desk.ipam.merge("weave", state(news), C, False, NOW).fresh == NO_KEYS


def test_a_request_for_space_is_answered_with_space_and_the_ring() -> None:
    desk = Desk(config(bootstrap=TWO))
    desk.allocate(1, "a")
    desk.ipam.receive("weave", direct(weave.SpaceRequest(span("10.32.0.0", "10.32.0.255"))), C, NOW)
    assert desk.ipam.outbox == []
    desk.settle()
    broadcast, (to, update) = told(desk.ipam)  # type: ignore[misc]
    assert broadcast == Broadcast(STATE)
    assert to == C
    assert update.state.ring.owned_ranges(C) == [span("10.32.0.96", "10.32.0.127")]
    assert update.state.ring == desk.ipam.ring
    assert desk.restarted().ipam.ring == desk.ipam.ring


def test_a_request_that_cannot_be_met_is_denied_with_the_ring() -> None:
    desk = Desk(config(bootstrap=TWO))
    for wanted in (span("10.32.0.200", "10.32.0.201"), span("9.0.0.0", "9.0.0.1"), Range(5, 5)):
        desk.ipam.receive("weave", direct(weave.SpaceRequest(wanted)), B, NOW)
        desk.settle()
        (_, denied), (_, update) = told(desk.ipam)  # type: ignore[misc]
        assert denied == weave.SpaceDenied(wanted)
        assert isinstance(update, weave.RingUpdate)


def test_a_range_that_is_changing_its_owner_is_not_taken_for_exhausted() -> None:
    """B has just given it to C, and neither this host nor C has heard of that."""
    desk, wanted = Desk(config(bootstrap=TWO)), span("10.32.0.193", "10.32.0.254")
    desk.ipam.peers_changed(frozenset({B, C}), {}, NOW)
    before = desk.ipam.ring
    after = before.grant(span("10.32.0.192", "10.32.0.255"), C)

    def receive(sender: PeerName, message: weave.Direct) -> None:
        desk.ipam.receive("weave", weave.encode_direct(message, sender, NOW.wall), sender, NOW)
        desk.settle()

    assert desk.allocate(1, "a", "10.32.0.192/26") is None
    for sender, ring in ((B, after), (C, before)):
        receive(sender, weave.SpaceDenied(wanted))
        receive(sender, weave.RingUpdate(weave.State({}, None, ring)))
        assert not desk.failed
    receive(C, weave.RingUpdate(weave.State({}, None, after.grant(span("10.32.0.224", "10.32.0.239"), A))))
    assert desk.done[1] == IPv4Interface("10.32.0.224/26")


def test_without_a_ring_requests_for_space_are_not_answered() -> None:
    desk = Desk(config(bootstrap=Consensus(3)))
    desk.ipam.receive("weave", direct(weave.SpaceRequest(Range(1, 2))), B, NOW)
    desk.settle()
    assert told(desk.ipam) == []


def test_unknown_kinds_are_ignored_and_malformed_messages_refused() -> None:
    desk = Desk()
    desk.ipam.receive("weave", b"\x09", B, NOW)
    desk.settle()
    assert "unknown kind 9" in desk.logs[0].text
    for payload in (b"", b"\x00", b"\x01\x02"):
        with pytest.raises(BadMessage):
            desk.ipam.receive("weave", payload, B, NOW)


@pytest.mark.parametrize(
    ("theirs", "advice"),
    [
        (divided(B, C), "tulle join ADDRESS"),
        (Ring(*span("10.32.0.0", "10.32.1.255")).divide([A, B]), "--ipalloc-range"),
    ],
)
def test_an_incompatible_ring_is_reported_with_the_peer_and_the_remedy(theirs: Ring, advice: str) -> None:
    desk = Desk(config(bootstrap=TWO))
    before = desk.ipam.ring
    with pytest.raises(BadMessage, match=advice) as caught:
        desk.ipam.merge("weave", state(theirs), B, False, NOW)
    assert "h2 (02:00:00:00:00:02)" in str(caught.value)
    assert desk.ipam.ring == before


# -- time


def test_there_is_no_deadline_without_work() -> None:
    desk = Desk(config(bootstrap=TWO))
    desk.allocate(1, "a")
    assert desk.ipam.next_deadline() == math.inf


def test_free_space_is_reported_now_and_then_and_immediately_when_it_runs_out() -> None:
    desk = Desk(config("10.32.0.0/29", bootstrap=TWO))
    desk.ipam.peers_changed(frozenset({B}), {}, NOW)
    desk.allocate(1, "a", "10.32.0.0/29")
    assert desk.ipam.ring.entries[0].free == 4
    desk.ipam.tick(NOW)
    assert desk.ipam.ring.entries[0] == Entry(desk.ipam.ring.start, A, 1, 3)
    desk.allocate(2, "b", "10.32.0.0/29")
    desk.ipam.tick(NOW.later(6))
    assert desk.ipam.ring.entries[0].version == 1
    desk.allocate(3, "c", "10.32.0.0/29")
    desk.claim(4, "d", "10.32.0.0/29")
    desk.ipam.tick(NOW.later(12))
    assert desk.ipam.ring.entries[0] == Entry(desk.ipam.ring.start, A, 2, 0)
    desk.ipam.release("d", None, NOW)
    assert desk.ipam.next_deadline() < NOW.mono + 43
    desk.ipam.tick(NOW.later(18))
    assert desk.ipam.ring.entries[0].free == 1


def test_small_errors_of_free_counts_are_corrected_later() -> None:
    desk = Desk(config("10.32.0.0/27", bootstrap=TWO))
    desk.ipam.peers_changed(frozenset({B}), {}, NOW)
    free = []
    for number, seconds in enumerate((0, 40, 80, 120, 160, 700)):
        desk.allocate(number, f"c{number}", "10.32.0.0/27")
        desk.ipam.tick(NOW.later(seconds))
        free.append(desk.ipam.ring.entries[0].free)
    assert free == [15, 15, 15, 15, 11, 11]
    desk.ipam.tick(NOW.later(800))
    assert desk.ipam.ring.entries[0].free == 10


def test_a_report_of_free_space_is_sent_to_neighbours_immediately() -> None:
    desk = Desk(config("10.32.0.0/29", bootstrap=TWO))
    desk.ipam.peers_changed(frozenset({B}), {}, NOW)
    desk.allocate(1, "a", "10.32.0.0/29")
    desk.ipam.collect()
    desk.ipam.outbox.clear()
    desk.ipam.tick(NOW)
    desk.settle()
    assert Gossip(STATE) in desk.ipam.outbox
    desk.ipam.outbox.clear()
    desk.ipam.tick(NOW.later(40))
    desk.settle()
    assert not desk.ipam.outbox


def test_digests_show_which_peers_have_another_ring_or_none() -> None:
    divided, other = (Desk(config("10.32.0.0/29", bootstrap=bootstrap)).ipam for bootstrap in (TWO, TWO))
    digest = divided.digest(False, NOW)
    assert divided.compare(other.digest(False, NOW), False, B, NOW) == NO_KEYS
    other.peers_changed(frozenset({B}), {}, NOW)
    other.allocate(1, "a", IPv4Network("10.32.0.0/29"), NOW)
    other.tick(NOW)
    other.collect()
    assert divided.compare(other.digest(False, NOW), False, B, NOW) == STATE
    without = Desk(config("10.32.0.0/29")).ipam
    assert not without.digest(False, NOW)
    assert without.compare(digest, False, B, NOW) is None
    assert divided.compare(without.digest(True, NOW), True, B, NOW) == STATE
    assert without.compare(Desk(config("10.32.0.0/29")).ipam.digest(True, NOW), True, B, NOW) == NO_KEYS


def test_an_isolated_host_does_not_raise_versions() -> None:
    desk = Desk(config(bootstrap=TWO))
    for number in range(50):
        desk.allocate(number, f"c{number}")
        desk.ipam.tick(NOW.later(60 * number))
    assert desk.ipam.ring.entries[0].version == 0


# -- disks


def test_a_restart_with_another_number_keeps_everything() -> None:
    desk = Desk(config(bootstrap=TWO))
    desk.allocate(1, "a")
    again = desk.restarted(config(bootstrap=TWO, uid=99))
    assert again.ipam.ring == desk.ipam.ring
    assert again.ipam.held() == desk.ipam.held()
    again.ipam.merge("weave", state(again.ipam.ring), B, False, NOW)
    assert again.allocate(2, "b") == IPv4Interface("10.32.0.2/24")


def test_after_a_restart_allocations_wait_for_the_state_of_a_peer() -> None:
    desk = Desk(config(bootstrap=TWO))
    desk.allocate(1, "a")
    again = desk.restarted(config(bootstrap=TWO))
    assert again.allocate(1, "a") == IPv4Interface("10.32.0.1/24")
    assert again.allocate(2, "b") is None
    again.ipam.receive("weave", direct(weave.SpaceRequest(span("10.32.0.9", "10.32.0.9"))), C, NOW)
    again.settle()
    assert told(again.ipam) == []
    again.ipam.merge("weave", state(again.ipam.ring.transfer(A, B)), B, False, NOW)
    again.settle()
    assert again.done.keys() == {1}
    assert "belongs to h2" in again.logs[-1].text


def test_after_a_restart_in_a_partition_the_wait_is_short() -> None:
    again = Desk(config(bootstrap=TWO)).restarted(config(bootstrap=TWO))
    assert again.allocate(2, "b") is None
    deadline = again.ipam.next_deadline()
    assert deadline <= NOW.mono + 3
    again.ipam.tick(NOW.later(3))
    again.settle()
    assert again.done[2] == IPv4Interface("10.32.0.1/24")
    assert again.ipam.next_deadline() == math.inf


def test_a_stored_ring_with_another_range_is_dropped_with_a_log_line() -> None:
    desk = Desk()
    desk.allocate(1, "a")
    again = desk.restarted(config("10.40.0.0/24"))
    assert again.ipam.ring.entries == ()
    assert "was 10.32.0.0-10.32.0.255 before" in again.logs[0].text
    assert (RING, "ring") not in again.disk
    assert again.ipam.lookup("a") == [IPv4Interface("10.32.0.1/24")]
    assert again.allocate(2, "b", "10.40.0.0/24") == IPv4Interface("10.40.0.1/24")


def test_with_another_peer_id_the_old_ranges_are_not_ours() -> None:
    desk = Desk(config(bootstrap=TWO))
    again = desk.restarted(config(bootstrap=TWO, me=C))
    assert again.ipam.ring == desk.ipam.ring
    assert "was 02:00:00:00:00:01 before" in again.logs[0].text


def test_an_unreadable_ring_is_not_replaced() -> None:
    desk = Desk()
    desk.allocate(1, "a")
    desk.disk[RING, "ring"] = b"garbage"
    again = desk.restarted()
    assert [line.level for line in again.logs] == ["error", "error"]
    assert again.allocate(2, "b") is None
    assert told(again.ipam) == [Broadcast(RING_QUERY)]
    again.ipam.merge("weave", state(desk.ipam.ring), B, False, NOW)
    again.settle()
    assert again.done[2] == IPv4Interface("10.32.0.2/24")


# -- status


def test_status_shows_ring_owners_and_what_waits() -> None:
    desk = Desk(config(bootstrap=TWO))
    desk.ipam.peers_changed(frozenset({C}), {A: "h1", C: "h3"}, NOW)
    desk.allocate(1, "a")
    desk.claim(2, "b", "10.32.0.200/24")
    status = desk.ipam.status()
    assert len(desk.ipam.held()) == 1
    first, second = status.entries
    assert (str(first.token), first.size, first.nickname, first.known, first.free) == (
        "10.32.0.0",
        128,
        "h1",
        True,
        127,
    )
    assert (second.peer, second.known) == (B, False)
    (claim,) = status.pending_claims
    assert claim.ident == "b"


def test_status_shows_the_election_while_it_lasts() -> None:
    desk = Desk(config(bootstrap=Consensus(3)))
    assert desk.ipam.status().paxos is None
    desk.allocate(1, "a")
    paxos = desk.ipam.status().paxos
    assert paxos is not None
    assert (paxos.elector, paxos.quorum, paxos.known) == (True, 2, 1)


def test_votes_of_others_produce_a_common_ring() -> None:
    desk = Desk(config(bootstrap=Consensus(2)))
    desk.allocate(1, "a")
    (payload,) = desk.ipam.encode_all("weave", NOW)
    other = Desk(config(bootstrap=Consensus(2), me=B, uid=5))
    other.ipam.merge("weave", payload, A, True, NOW)
    other.settle()
    for source, name, target in ((other, B, desk), (desk, A, other), (other, B, desk)):
        (payload,) = source.ipam.encode_all("weave", NOW)
        target.ipam.merge("weave", payload, name, True, NOW)
        target.settle()
    assert desk.done[1] == IPv4Interface("10.32.0.1/24")
    assert desk.ipam.ring.seeds == other.ipam.ring.seeds == (A, B)
    assert (VOTE, "vote") not in desk.disk


def test_waiting_is_explained_and_removing_a_host_suggested_only_after_minutes() -> None:
    desk = Desk(config(bootstrap=TWO))
    desk.ipam.claim(1, "b", IPv4Address("10.32.0.200"), 24, NOW, in_use=True)
    desk.settle()
    assert desk.logs == []
    for seconds, advice in ((4, False), (60, None), (ABSENCE + 10, True), (ABSENCE + 60, None)):
        desk.logs.clear()
        desk.ipam.tick(NOW.later(seconds))
        desk.settle()
        assert ["tulle host rm" in line.text for line in desk.logs] == ([] if advice is None else [advice])
