from ipaddress import IPv4Interface, IPv4Network

import pytest

from ipam.builders import A, B, C
from tulle.ipam import owned_ranges as module
from tulle.ipam.allocations import Allocations
from tulle.ipam.journal import Journal
from tulle.ipam.owned_ranges import OwnedRanges
from tulle.ipam.ring import Entry, Range, Ring
from tulle.mesh.peername import PeerName

UNIVERSE = IPv4Network("10.0.0.0/28")
START = int(UNIVERSE.network_address)


def land(*peers: PeerName) -> OwnedRanges:
    made = OwnedRanges(A, UNIVERSE, Allocations(), Journal())
    if peers:
        made.divide(peers)
    return made


def at(offset: int) -> IPv4Interface:
    return IPv4Interface((START + offset, 28))


def test_the_winner_of_a_tie_raises_its_entry_so_that_everybody_is_convinced() -> None:
    ours = land(A, B)
    rival = ours.ring.with_entries([Entry(START, B, 0, 8), ours.ring.entries[1]])
    lost, differs = ours.merge(rival)
    assert (lost, differs) == ([], True)
    assert ours.ring.entries[0] == Entry(START, A, 1, 8)
    assert ours.merge(rival) == ([], True)
    assert ours.ring.entries[0].version == 1


def test_addresses_in_use_on_lost_ranges_stay_in_use_as_conflicts() -> None:
    ours = land(A, B)
    ours.assign("a", at(3))
    lost, _ = ours.merge(ours.ring.transfer(A, B))
    assert lost == [Range(START, START + 8)]
    assert ours.conflicts == {START + 3}
    assert ours.space.first_free(ours.allocation_range) is None
    ours.adopt(ours.ring.grant(Range(START, START + 4), A))
    assert ours.conflicts == set()
    assert ours.space.first_free(ours.allocation_range) == START
    assert ours.space.free_in(ours.allocation_range) == 3


def test_addresses_in_use_before_the_ipam_bootstrap_can_become_conflicts() -> None:
    ours = land()
    ours.assign("a", at(3))
    ours.assign("b", at(12))
    assert ours.conflicts == set()
    ours.divide((A, B))
    assert ours.conflicts == {START + 12}
    ours.release("b", None)
    assert ours.conflicts == set()


def test_a_donation_never_holds_an_address_in_use() -> None:
    ours = land(A, B)
    for offset in (0, 2, 4, 6):
        ours.assign(f"c{offset}", at(offset))
    assert ours.donate(Range(START, START + 16), C) == (START + 7, START + 8)
    assert ours.ring.entries[0].free == 3
    assert ours.donate(Range(START, START + 1), C) is None


def test_a_ring_in_many_pieces_is_not_split_further(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_OWN_SPLIT", 2)
    assert land(A, B).donate(Range(START, START + 1), C) is None


def test_error_of_the_free_counts() -> None:
    ours = land(A, B)
    ours.report_free()
    assert ours.free_count_error() == 0
    ours.assign("a", at(1))
    assert ours.free_count_error() == 1 / 8
    for offset in (0, 2, 3, 4, 5, 6, 7):
        ours.assign("a", at(offset))
    assert ours.free_count_error() == 1
    ours.report_free()
    assert ours.free_count_error() == 0
    assert ours.ring.entries[0] == Entry(START, A, 1, 0)


def test_the_same_ring_again_is_not_written_again() -> None:
    journal = Journal()
    ours = OwnedRanges(A, UNIVERSE, Allocations(), journal)
    ours.divide((A,))
    journal.collect()
    journal.written()
    ours.merge(Ring(*ours.allocation_range).divide([A]))
    assert not journal.dirty


def test_a_subnet_is_found_that_is_all_ours_and_free() -> None:
    ours = land(A, B)
    wanted = IPv4Network("10.0.0.8/30")
    assert ours.free_subnet(wanted) == IPv4Network("10.0.0.0/30")
    ours.assign("a", at(1))
    assert ours.free_subnet(wanted) == IPv4Network("10.0.0.4/30")
    ours.assign("b", at(5))
    assert ours.free_subnet(wanted) is None


@pytest.mark.parametrize("is_firm", [False, True])
def test_a_reserved_address_is_allocated_and_donated_last(is_firm: bool) -> None:
    ours, whole, reserved = land(A), Range(START, START + 16), Range(START + 15, START + 16)
    ours.reserve(reserved.start, is_firm)
    for _ in range(15):
        if (given := ours.donate(Range(START + 8, START + 16), B)) is None or given == reserved:
            break
    assert ours.ring.owned_ranges(B) == [Range(START + 8, START + (15 if is_firm else 16))]

    ours = land(A)
    ours.reserve(START, is_firm)
    for offset in range(1, 16):
        assert ours.first_free(whole) == START + offset
        ours.assign("a", at(offset))
    assert ours.first_free(whole) == (None if is_firm else START)
    assert ours.donate(Range(START, START + 1), B) is not None, "a user has chosen that address"


def test_an_address_is_free_again_without_its_reservation() -> None:
    ours = land(A)
    ours.reserve(START, is_firm=True)
    ours.unreserve(START)
    assert ours.first_free(Range(START, START + 16)) == START
