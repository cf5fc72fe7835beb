"""The first update is forwarded immediately; those that follow soon are batched."""

from mesh.builders import at
from tulle.mesh.channel import Keys
from tulle.mesh.gossip.coalescing import PAUSE_SECONDS, Coalescing
from tulle.mesh.peername import PeerName

ONE, OTHER = PeerName(1), PeerName(2)

Told = list[tuple[str, set[object], PeerName | None]]


def make() -> tuple[Coalescing, Told]:
    told: Told = []

    def tell(channel: str, keys: Keys, skip: PeerName | None) -> None:
        told.append((channel, set(keys), skip))

    return Coalescing(tell), told


def test_a_single_change_is_forwarded_immediately() -> None:
    coalescing, told = make()
    coalescing.add("colours", frozenset("a"), ONE, at(0))
    coalescing.add("tastes", frozenset("b"), OTHER, at(0))
    coalescing.add("colours", frozenset("c"), OTHER, at(PAUSE_SECONDS))
    assert told == [("colours", {"a"}, ONE), ("tastes", {"b"}, OTHER), ("colours", {"c"}, OTHER)]
    assert coalescing.next_deadline() == float("inf")


def test_later_changes_are_forwarded_together() -> None:
    coalescing, told = make()
    coalescing.add("colours", frozenset("a"), ONE, at(0))
    for key in "bcd":
        coalescing.add("colours", frozenset(key), OTHER, at(PAUSE_SECONDS / 2))
    coalescing.tick(at(PAUSE_SECONDS / 2))
    assert len(told) == 1
    assert coalescing.next_deadline() == PAUSE_SECONDS
    coalescing.tick(at(PAUSE_SECONDS))
    assert told[1:] == [("colours", {"b", "c", "d"}, OTHER)]
    coalescing.add("colours", frozenset("e"), ONE, at(PAUSE_SECONDS))
    assert len(told) == 2, "the pause begins anew"


def test_changes_from_several_neighbours_go_to_all() -> None:
    coalescing, told = make()
    for sender in (ONE, ONE, OTHER):
        coalescing.add("colours", frozenset((int(sender),)), sender, at(0))
    coalescing.tick(at(1))
    assert told[1:] == [("colours", {1, 2}, None)]
