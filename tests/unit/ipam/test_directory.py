from ipam.builders import A, B, C, ring
from tulle.ipam.directory import MAX_LEARNED, Directory
from tulle.ipam.handover import choose_recipient
from tulle.mesh.outages import ABSENCE
from tulle.mesh.peername import PeerName


def directory() -> Directory:
    known = Directory(A)
    known.update(frozenset({B}), {A: "h1", B: "h2"}, 0.0)
    return known


def test_host_names_from_the_mesh_are_preferred() -> None:
    known = directory()
    known.learn({B: "hearsay", C: "h3"})
    assert known.nickname(B) == "h2"
    assert known.nickname(C) == "h3"
    assert known.label(C) == "h3 (02:00:00:00:00:03)"
    assert known.label(PeerName(9)) == "00:00:00:00:00:09"


def test_only_host_names_of_owners_are_sent() -> None:
    known = directory()
    known.learn({C: "h3", PeerName(9): "old"})
    assert known.nicknames(frozenset({C})) == {A: "h1", C: "h3"}


def test_host_names_that_the_mesh_distributes_are_not_sent() -> None:
    known = directory()
    known.learn({C: "h3"})
    assert known.nicknames_of_absent(frozenset({B, C})) == {A: "h1", C: "h3"}
    known.update(frozenset(), {A: "h1"}, 0.0)
    assert known.nicknames_of_absent(frozenset({B})) == {A: "h1", B: "h2"}


def test_owners_keep_their_names_when_they_are_gone() -> None:
    known = directory()
    known.learn({C: "h3"})
    known.update(frozenset(), {A: "h1"}, 0.0)
    known.track_owners(frozenset({B}), 0.0)
    assert known.nickname(B) == "h2"
    assert known.nickname(C) == ""
    known.track_owners(frozenset({A}), 0.0)
    assert known.nickname(B) == "", "it was removed"


def test_a_peer_is_known_if_it_is_this_host_or_reachable() -> None:
    known = directory()
    assert known.known(A)
    assert known.known(B)
    assert not known.known(C)


def test_the_recipient_is_a_reachable_owner_if_there_is_one() -> None:
    known = directory()
    known.update(frozenset({B, C}), {}, 0.0)
    assert choose_recipient(ring((0, A, 0, 0), (8, C, 0, 0)), known.reachable) == C
    assert choose_recipient(ring((0, A, 0, 0)), known.reachable) == B
    known.update(frozenset(), {}, 0.0)
    assert choose_recipient(ring((0, A, 0, 0)), known.reachable) is None


def test_host_names_of_absent_owners_survive_a_restart() -> None:
    known = directory()
    owners = frozenset({A, B, C})
    assert known.names_to_store(owners) == {A: "h1", B: "h2"}
    assert known.names_to_store(owners) is None
    known.learn({C: "h3"})
    kept = known.names_to_store(owners)
    assert kept == {A: "h1", B: "h2", C: "h3"}
    known.update(frozenset({B}), {A: "h1", B: "h2"}, 0.0)
    assert known.names_to_store(owners) is None
    again = Directory(A)
    again.restore(kept)
    again.update(frozenset(), {A: "h1"}, 0.0)
    assert again.nickname(C) == "h3"
    assert again.names_to_store(owners) is None
    assert again.names_to_store(frozenset({A, C})) == {A: "h1", C: "h3"}


def test_the_number_of_learned_host_names_is_limited() -> None:
    known = directory()
    for start in (1, MAX_LEARNED):
        known.learn({PeerName(start + number): "invented" for number in range(MAX_LEARNED - 1)})
    assert len(known.nicknames(frozenset(map(PeerName, range(2 * MAX_LEARNED))))) <= MAX_LEARNED + 2


def test_no_removal_is_advised_for_a_host_that_may_return() -> None:
    known = directory()
    known.update(frozenset(), {}, 1000.0)
    assert known.absences.advice([B], 1000.0 + ABSENCE - 1) == ""
    assert "`tulle host rm --force 02:00:00:00:00:02`" in known.absences.advice([B], 1000.0 + ABSENCE)
    known.absences.host_responds = lambda peer: peer == B
    assert known.absences.advice([B], 1000.0 + ABSENCE) == "", "its host answers"


def test_no_host_counts_as_gone_just_after_our_own_start() -> None:
    known = Directory(A)
    assert known.absences.advice([B], 50.0) == ""
    assert known.absences.advice([B, C], 50.0 + ABSENCE) != ""


def test_a_host_that_is_lost_since_our_start_gets_advice_at_the_first_refusal() -> None:
    known = Directory(A)
    known.track_owners(frozenset({A, B}), 50.0)
    assert "host rm" in known.absences.advice([B], 50.0 + ABSENCE)
