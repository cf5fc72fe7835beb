from ipaddress import IPv4Interface, IPv4Network
from random import Random

from ipam.builders import NOW, A, B
from tulle.events import Log
from tulle.instant import Instant
from tulle.ipam.allocations import Allocations
from tulle.ipam.directory import Directory
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.reclaim import BATCH, RETRY_DENIED, Reclaimer, lost_range
from tulle.ipam.ring import Range
from tulle.ipam.space_requests import TIMEOUT, SpaceRequests
from tulle.mesh.peername import PeerName

UNIVERSE = IPv4Network("10.0.0.0/24")
START = int(UNIVERSE.network_address)


class Lost:
    """A uses some addresses of a range that is B's."""

    def __init__(self, used: int) -> None:
        self.asked: list[int] = []
        self.journal = Journal()
        self.land = OwnedRanges(A, UNIVERSE, Allocations(), self.journal)
        self.land.divide((B,))
        for offset in range(used):
            interface = IPv4Interface((START + offset, 24))
            self.land.assign(f"c{offset}", interface)
            self.land.conflicts.add(START + offset)
        self.space_requests = SpaceRequests(Directory(A), Random(1), self.note)
        self.space_requests.peers.reachable = frozenset({B})
        self.directory = Directory(A)
        self.reclaimer = Reclaimer(self.land, self.space_requests, self.journal, self.directory)

    def note(self, peer: PeerName, wanted: Range, now: Instant) -> None:
        assert (peer, wanted.size) == (B, 1)
        self.asked.append(wanted.start - START)

    def errors(self) -> list[str]:
        return [event.text for event in self.journal.collect() if isinstance(event, Log)]


def test_addresses_in_conflict_are_requested_in_batches() -> None:
    lost = Lost(BATCH + 5)
    lost.reclaimer.tick(NOW)
    assert lost.asked == list(range(BATCH))
    lost.land.conflicts -= {START + offset for offset in range(BATCH)}
    lost.reclaimer.tick(NOW)
    assert lost.asked == list(range(BATCH + 5))


def test_an_address_in_use_twice_is_logged_once_and_requested_rarely() -> None:
    lost = Lost(1)
    lost.reclaimer.tick(NOW)
    assert not lost.reclaimer.is_denied(START)
    lost.space_requests.denied(B, Range(START, START + 1))
    lost.reclaimer.tick(NOW)
    assert lost.reclaimer.is_denied(START)
    (text,) = lost.errors()
    assert "10.0.0.0 is used twice: here by c0" in text
    lost.reclaimer.tick(NOW.later(RETRY_DENIED - 1))
    assert lost.asked == [0]
    lost.reclaimer.tick(NOW.later(RETRY_DENIED))
    assert lost.asked == [0, 0]
    lost.space_requests.denied(B, Range(START, START + 1))
    lost.reclaimer.tick(NOW.later(RETRY_DENIED + TIMEOUT))
    assert lost.errors() == []


def test_conflicts_are_removed_if_the_address_is_owned_again() -> None:
    lost = Lost(1)
    lost.reclaimer.tick(NOW)
    lost.space_requests.denied(B, Range(START, START + 1))
    lost.reclaimer.tick(NOW)
    lost.land.conflicts.clear()
    lost.reclaimer.tick(NOW)
    assert not lost.reclaimer.is_denied(START)


def test_the_log_names_the_new_owner_of_a_lost_range() -> None:
    lost = Lost(2)
    text = lost_range(Range(START, START + 16), lost.land, lost.directory)
    assert "10.0.0.0-10.0.0.15 belongs to 02:00:00:00:00:02 now" in text
    assert "2 addresses in use here" in text
    assert "requested from" not in lost_range(Range(START + 64, START + 65), lost.land, lost.directory)
