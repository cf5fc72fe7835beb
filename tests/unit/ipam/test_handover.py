from ipaddress import IPv4Network

from ipam.builders import NOW, A, B, C
from tulle.instant import Instant
from tulle.ipam.allocations import Allocations
from tulle.ipam.allocator_events import Done
from tulle.ipam.directory import Directory
from tulle.ipam.handover import CONFIRM_TIMEOUT, Handover, HandoverResult
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring import Ring
from tulle.mesh.peername import PeerName

D = PeerName(C + 1)
TICKET = 1


class Desk:
    """A leaves; A, B, C and D own a quarter each."""

    def __init__(self, *reachable: PeerName) -> None:
        self.journal, self.directory = Journal(), Directory(A)
        self.directory.update(frozenset(reachable), {}, 0.0)
        self.land = OwnedRanges(A, IPv4Network("10.0.0.0/28"), Allocations(), self.journal)
        self.land.divide((A, B, C, D))
        self.told: list[PeerName] = []
        self.gave = 0
        self.leaving = Handover(self.land, self.directory, self.journal, self.tell, self.give)

    def tell(self, peer: PeerName, now: Instant) -> None:
        self.told.append(peer)

    def give(self, now: Instant) -> None:
        self.gave += 1

    def start(self) -> None:
        self.leaving.start(TICKET, NOW)

    def hear(self, ring: Ring) -> None:
        before = self.land.ring
        self.land.merge(ring)
        self.leaving.merged(before, NOW)

    def show(self, peer: PeerName) -> None:
        """The peer shows that it knows what we know."""
        self.leaving.ring_received(peer, self.land.ring)

    def result(self) -> HandoverResult | None:
        results = [event.result for event in self.journal.collect() if isinstance(event, Done)]
        assert len(results) <= 1
        return results[0] if results else None  # type: ignore[return-value]


def test_a_handover_waits_until_all_peers_have_the_new_ring() -> None:
    desk = Desk(B, C, D)
    unaware = desk.land.ring
    desk.start()
    assert desk.land.ring.owners == {B, C, D}
    assert desk.told == [B, C, D]
    desk.leaving.ring_received(B, unaware)
    desk.show(C)
    desk.show(D)
    assert desk.result() is None
    desk.show(B)
    assert desk.result() == HandoverResult(B, confirmed=True)


def test_a_confirmation_by_the_recipient_is_enough_after_the_timeout() -> None:
    desk = Desk(B, C)
    desk.start()
    desk.show(B)
    assert desk.result() is None
    desk.leaving.tick(NOW.later(CONFIRM_TIMEOUT))
    assert desk.result() == HandoverResult(B, confirmed=True)


def test_ranges_received_during_a_handover_are_handed_over_too() -> None:
    """C shows in one message that it knows, and that it gave us its share before (``two-leave-at-once``)."""
    desk = Desk(B, C)
    theirs = desk.land.ring.transfer(C, A)
    desk.start()
    desk.show(B)
    desk.land.merge(theirs)
    desk.show(C)
    assert desk.result() is None
    desk.hear(desk.land.ring.transfer(D, B))
    assert desk.land.ring.owners == {B}
    desk.show(B)
    desk.show(C)
    assert desk.result() == HandoverResult(B, confirmed=True)


def test_a_recipient_that_does_not_confirm() -> None:
    desk = Desk(B)
    desk.start()
    assert desk.leaving.next_deadline() == NOW.mono + CONFIRM_TIMEOUT
    desk.leaving.tick(NOW.later(CONFIRM_TIMEOUT))
    assert desk.result() == HandoverResult(B, confirmed=False)
    desk.start()
    assert desk.told == [B, B]
    desk.show(B)
    assert desk.result() == HandoverResult(B, confirmed=True)


def test_a_handover_without_a_reachable_peer() -> None:
    desk = Desk()
    desk.start()
    assert desk.result() == HandoverResult(None, confirmed=False)
    assert A in desk.land.ring.owners


def test_a_handover_without_ranges() -> None:
    desk = Desk()
    desk.land.adopt(desk.land.ring.transfer(A, B))
    desk.start()
    assert desk.result() == HandoverResult(None, confirmed=True)
    assert desk.gave == 0


def test_ranges_from_another_leaving_host_go_to_a_third() -> None:
    desk = Desk(B, C, D)
    theirs = desk.land.ring.transfer(B, A)
    desk.start()
    desk.hear(theirs)
    assert desk.told == [B, C, D, B, C, D]
    assert desk.land.ring.owners == {B, C, D}
    desk.show(C)
    desk.show(D)
    assert desk.result() is None
    desk.show(B)
    assert desk.result() == HandoverResult(C, confirmed=True)


def test_the_recipient_may_have_passed_ranges_on() -> None:
    desk = Desk(B, C, D)
    desk.start()
    desk.hear(desk.land.ring.transfer(B, C))
    assert desk.result() is None
    desk.leaving.tick(NOW.later(CONFIRM_TIMEOUT))
    assert desk.result() == HandoverResult(B, confirmed=True)


def test_two_hosts_that_leave_together_both_finish() -> None:
    desk = Desk(B)
    theirs = desk.land.ring.transfer(B, A)
    desk.start()
    desk.hear(theirs)
    assert desk.result() == HandoverResult(None, confirmed=False)


def test_there_is_no_handover_without_leaving() -> None:
    desk = Desk(B, C, D)
    desk.hear(desk.land.ring.transfer(B, A))
    assert desk.told == []
    assert desk.land.ring.owners == {A, C, D}
