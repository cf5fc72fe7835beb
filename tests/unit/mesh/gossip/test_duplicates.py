"""The broadcasts of a source are forwarded from only one neighbour at a time."""

from tulle.mesh.gossip.duplicates import HOLD_SECONDS, DuplicateFilter
from tulle.mesh.peername import PeerName

SOURCE, OTHER, ONE, TWO = map(PeerName, (1, 2, 3, 4))
LINKED = {ONE, TWO}


def test_the_first_neighbour_is_used_until_it_is_silent_for_a_while() -> None:
    duplicates = DuplicateFilter()
    assert duplicates.accept(SOURCE, ONE, LINKED, 0)
    assert not duplicates.accept(SOURCE, TWO, LINKED, 0.5 * HOLD_SECONDS)
    assert duplicates.accept(SOURCE, ONE, LINKED, 0.9 * HOLD_SECONDS)
    assert not duplicates.accept(SOURCE, TWO, LINKED, 1.8 * HOLD_SECONDS)
    assert duplicates.accept(SOURCE, TWO, LINKED, 1.9 * HOLD_SECONDS)
    assert not duplicates.accept(SOURCE, ONE, LINKED, 2 * HOLD_SECONDS)


def test_each_source_has_its_own_neighbour() -> None:
    duplicates = DuplicateFilter()
    assert duplicates.accept(SOURCE, ONE, LINKED, 0)
    assert duplicates.accept(OTHER, TWO, LINKED, 0)


def test_a_lost_neighbour_is_replaced_immediately() -> None:
    duplicates = DuplicateFilter()
    assert duplicates.accept(SOURCE, ONE, LINKED, 0)
    assert duplicates.accept(SOURCE, TWO, {TWO}, 0.1)
