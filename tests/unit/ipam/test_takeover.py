from ipaddress import IPv4Network

import pytest

from ipam.builders import NOW, A, B, C
from tulle.errors import UserError
from tulle.instant import Instant
from tulle.ipam.allocations import Allocations
from tulle.ipam.allocator_events import Done, Failed
from tulle.ipam.directory import Directory
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring import Range
from tulle.ipam.takeover import OTHERS_TIMEOUT, OWNERS_TIMEOUT, TakenOver, Takeovers
from tulle.mesh.peername import PeerName, format_name

DEAD, NOBODY = PeerName(0xDEAD), PeerName(0x77)
TICKET = 1


class Office:
    """Takeovers at A; A, B, C and the dead peer own a quarter each."""

    def __init__(self, *reachable: PeerName) -> None:
        self.journal = Journal()
        self.land = OwnedRanges(A, IPv4Network("10.0.0.0/28"), Allocations(), self.journal)
        self.land.divide((A, B, C, DEAD))
        self.asked: list[PeerName] = []
        self.told = 0
        self.used: set[int] = set()
        self.peers = Directory(A)
        self.peers.update(frozenset(reachable), {}, NOW.mono)
        self.takeovers = Takeovers(
            self.land, self.peers, self.journal, self.ask, self.took, lambda: self.used
        )

    def ask(self, peer: PeerName, now: Instant) -> None:
        self.asked.append(peer)

    def took(self, now: Instant) -> None:
        self.told += 1

    def start(self, peer: PeerName = DEAD, force: bool = True) -> None:
        self.takeovers.start(TICKET, peer, force, NOW)

    def answer(self, *peers: PeerName) -> None:
        for peer in peers:
            self.takeovers.ring_received(peer, NOW)

    def tick(self, seconds: float) -> None:
        self.takeovers.tick(NOW.later(seconds))

    def result(self) -> object:
        events = [event for event in self.journal.collect() if isinstance(event, Done | Failed)]
        assert len(events) <= 1
        if not events:
            return None
        return events[0].result if isinstance(events[0], Done) else str(events[0].error)


def test_a_takeover_asks_all_peers_first() -> None:
    office = Office(B, C)
    office.start()
    assert office.asked == [B, C]
    office.answer(B)
    assert office.result() is None
    office.answer(C)
    result = office.result()
    assert isinstance(result, TakenOver)
    assert (result.peer, result.addresses, result.unasked) == (DEAD, 4, ())
    assert office.land.ring.owners == {A, B, C}
    assert office.told == 1
    assert office.takeovers.next_deadline() == float("inf")


def test_peers_without_ranges_have_a_short_timeout() -> None:
    office = Office(B, C, NOBODY)
    office.start()
    office.answer(B, C)
    assert office.result() is None
    assert office.takeovers.next_deadline() == NOW.mono + OTHERS_TIMEOUT
    office.tick(OTHERS_TIMEOUT)
    assert isinstance(office.result(), TakenOver)


def test_a_late_owner_does_not_extend_the_timeout_of_peers_without_ranges() -> None:
    office = Office(B, C, NOBODY)
    office.start()
    office.answer(B)
    office.tick(OTHERS_TIMEOUT)
    office.takeovers.ring_received(C, NOW.later(OTHERS_TIMEOUT + 1))
    assert isinstance(office.result(), TakenOver)


def test_a_takeover_waits_for_owners_and_names_those_that_do_not_answer() -> None:
    office = Office(B, C)
    office.start()
    office.answer(B)
    office.tick(OTHERS_TIMEOUT)
    assert office.result() is None
    assert office.takeovers.next_deadline() == NOW.mono + OWNERS_TIMEOUT
    office.tick(OWNERS_TIMEOUT)
    result = office.result()
    assert isinstance(result, TakenOver)
    assert result.unasked == (C,)
    assert office.land.ring.owners == {A, B, C}


def test_an_owner_that_disconnects_during_a_takeover_is_reported_and_gets_nothing() -> None:
    office = Office(B, C)
    office.start()
    office.answer(B)
    before = office.land.ring.owned_ranges(C)
    office.peers.update(frozenset({B}), {}, NOW.mono)
    office.takeovers.reachable_changed(NOW)
    result = office.result()
    assert isinstance(result, TakenOver)
    assert result.unasked == (C,)
    assert office.land.ring.owned_ranges(C) == before


@pytest.mark.parametrize(
    ("reachable", "texts"),
    [
        ((B, C, DEAD), ["reachable now", "tulle cluster leave", "--force"]),
        (
            (B, C),
            [f"{format_name(DEAD)} cannot be reached", "containers may run", "a second time", "--force"],
        ),
        ((B,), [f"{format_name(C)} may own some of its addresses", "--force"]),
    ],
)
def test_a_peer_with_ranges_is_only_removed_by_force(
    reachable: tuple[PeerName, ...], texts: list[str]
) -> None:
    office = Office(*reachable)
    office.start(force=False)
    refusal = str(office.result())
    assert all(text in refusal for text in texts)
    assert refusal == office.takeovers.risks(DEAD)
    assert office.asked == []
    assert DEAD in office.land.ring.owners


def test_a_peer_is_kept_if_others_know_ranges_of_it() -> None:
    office = Office(B, C)
    office.start(NOBODY, force=False)
    office.land.adopt(office.land.ring.transfer(C, NOBODY))
    office.answer(B, C)
    assert "cannot be reached" in str(office.result())


def test_a_peer_without_ranges_can_be_removed() -> None:
    assert Office(B).takeovers.risks(NOBODY) == ""


def test_a_host_cannot_remove_itself() -> None:
    office = Office(B, C)
    office.start(A)
    assert "tulle cluster leave" in str(office.result())


def test_a_peer_that_owns_nothing_gives_nothing() -> None:
    office = Office(B, C, DEAD)
    office.start(NOBODY)
    office.answer(B, C, DEAD)
    result = office.result()
    assert isinstance(result, TakenOver)
    assert result.addresses == 0
    assert office.told == 0


def test_a_cancelled_takeover_does_nothing() -> None:
    office = Office(B, C)
    office.start()
    office.takeovers.cancel(TICKET)
    office.answer(B, C)
    assert office.result() is None
    assert DEAD in office.land.ring.owners


def test_a_leaving_host_takes_over_nothing() -> None:
    office = Office(B, C)
    office.start()
    office.takeovers.close(UserError("gone"))
    assert str(office.result()) == "gone"
    office.answer(B, C)
    assert DEAD in office.land.ring.owners
    office.start()
    assert str(office.result()) == "gone"


def test_simultaneous_takeovers_have_the_same_result() -> None:
    one, other = Office(B, C), Office(A, C)
    other.land.me = B
    for office in (one, other):
        office.start()
        office.answer(A, B, C)
    assert one.land.ring == other.land.ring


def test_the_requesting_host_gets_the_ranges_if_there_are_no_other_owners() -> None:
    office = Office()
    office.start()
    office.tick(OWNERS_TIMEOUT)
    assert sum(piece.size for piece in office.land.ring.owned_ranges(A)) == 8


def test_addresses_in_use_go_to_the_hosts_that_use_them() -> None:
    """Among them the host itself, and one that owns nothing; of two who use the same, the lower gets it."""
    office = Office(A, C, NOBODY)
    office.land.me = B
    (dead,) = office.land.ring.owned_ranges(DEAD)
    office.used = {dead.start, dead.start + 2}
    office.start()
    office.takeovers.in_use_received(NOBODY, (dead.start, dead.start + 1, dead.end))
    office.answer(A, C, NOBODY)
    assert [office.land.ring.owner(address) for address in range(*dead)] == [NOBODY, NOBODY, B, A]
    assert office.land.ring.owned_ranges(NOBODY) == [Range(dead.start, dead.start + 2)]
    office.land.ring.check()


def test_simultaneous_takeovers_with_addresses_in_use_have_the_same_result() -> None:
    one, other = Office(B, C, NOBODY), Office(A, C, NOBODY)
    other.land.me = B
    for office in (one, other):
        office.start()
        (dead,) = office.land.ring.owned_ranges(DEAD)
        office.takeovers.in_use_received(NOBODY, (dead.start + 2,))
        office.answer(A, B, C, NOBODY)
        assert office.land.ring.owner(dead.start + 2) == NOBODY
    assert one.land.ring == other.land.ring
