"""Which of several connections to one peer is the link."""

import pytest

from mesh.builders import at, make_link
from tulle.mesh.links.table import LinkTable, Survivor, choose_survivor
from tulle.mesh.peername import PeerName


@pytest.mark.parametrize(
    ("old", "new", "survivor"),
    [(5, 9, Survivor.OLD), (9, 5, Survivor.NEW), (7, 7, Survivor.NEITHER)],
)
def test_the_lower_uid_survives(old: int, new: int, survivor: Survivor) -> None:
    assert choose_survivor(make_link(1, conn_uid=old), make_link(2, conn_uid=new)) is survivor


def test_the_choice_between_two_processes_with_one_peer_id_is_undecided() -> None:
    assert (
        choose_survivor(make_link(1, uid=1, conn_uid=1), make_link(2, uid=2, conn_uid=9))
        is Survivor.UNDECIDED
    )
    assert (
        choose_survivor(make_link(1, uid=1, conn_uid=9), make_link(2, uid=2, conn_uid=1))
        is Survivor.UNDECIDED
    )


def test_the_table_tracks_links_and_duplicates() -> None:
    table = LinkTable()
    one, duplicate, stranger = make_link(1, 2), make_link(2, 2, outbound=False), make_link(3, None)
    for link in (one, duplicate, stranger):
        table.add(link)
    table.mark_up(one)
    assert dict(table.up) == {2: one}
    assert table.natives() == {2}
    assert table.duplicates(PeerName(2)) == []
    duplicate.wait_as_duplicate(at(0))
    table.add_duplicate(duplicate)
    assert table.duplicates(PeerName(2)) == [duplicate]
    assert table.inbound() == {"10.0.0.9": duplicate}
    assert not table.remove(duplicate)
    assert table.remove(one)
    assert not table.remove(stranger)
    assert not table.all
    assert not table.up
    assert table.duplicates(PeerName(2)) == []


def test_a_duplicate_that_becomes_a_link_is_reported_once() -> None:
    table = LinkTable()
    one, duplicate = make_link(1, 2), make_link(2, 2)
    table.add(one)
    table.add(duplicate)
    table.mark_up(one)
    table.add_duplicate(duplicate)
    table.remove(one)
    assert table.take_promoted() == []
    table.mark_up(duplicate)
    assert table.take_promoted() == [duplicate]
    assert table.take_promoted() == []
    assert table.duplicates(PeerName(2)) == []
