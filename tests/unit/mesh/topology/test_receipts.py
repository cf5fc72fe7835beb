"""Who has which description, and where ours came from."""

from tulle.mesh.peername import PeerName
from tulle.mesh.topology.receipts import DescriptionSources, Receipts

A, B, C, P, Q = map(PeerName, range(1, 6))


def test_added_and_removed_receipts() -> None:
    receipts = Receipts()
    receipts.neighbour_up(A)
    receipts.neighbour_up(B)
    receipts.add(A, [P])
    assert not receipts.missing(A, [P])
    assert receipts.missing(B, [P])
    assert receipts.missing(A, [Q])
    receipts.remove(A, P)
    assert receipts.missing(A, [P])


def test_new_descriptions_are_known_to_nobody() -> None:
    receipts = Receipts()
    receipts.neighbour_up(A)
    receipts.add(A, [P])
    receipts.reset(P)
    assert receipts.missing(A, [P])
    receipts.add(A, [P])
    receipts.forget([P, Q])
    assert receipts.missing(A, [P])


def test_reused_slots_start_empty() -> None:
    receipts = Receipts()
    receipts.neighbour_up(A)
    receipts.neighbour_up(B)
    receipts.add(A, [P])
    receipts.add(B, [Q])
    assert receipts.neighbour_down(A) == {P}
    receipts.neighbour_up(C)
    assert receipts.missing(C, [P])
    assert not receipts.missing(B, [Q])


def test_unknown_neighbours_have_no_descriptions() -> None:
    receipts = Receipts()
    receipts.add(A, [P])
    receipts.add(None, [P])
    assert receipts.missing(A, [P])
    assert receipts.missing(None, [P])


def test_sources_of_descriptions() -> None:
    sources = DescriptionSources()
    sources.set(P, A, 1.0)
    sources.set(Q, None, 2.0)
    assert sources.since(0.5) == {P, Q}
    assert sources.since(1.0) == {Q}
    assert sources.received_from(A, 0.0) == {P}
    assert sources.received_from(A, 1.0) == set()
    sources.forget([P])
    assert sources.since(0.0) == {Q}


def test_removing_an_unknown_neighbour_changes_nothing() -> None:
    receipts = Receipts()
    receipts.neighbour_up(A)
    receipts.add(A, [P])
    assert receipts.neighbour_down(B) == frozenset()
    assert not receipts.missing(A, [P])
