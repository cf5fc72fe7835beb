"""A damaged record is reported and set aside, and never opens anything."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from membership.members_lab import Lab

from testlib.released_states import write_state
from tulle.daemon.state.records import KINDS, load_records
from tulle.features.membership.joining import Destination, departure, return_to_former
from tulle.features.policy.store import PolicyStore
from tulle.host.state.store import Record, Store
from tulle.membership.records import STATEMENT, was_encrypted
from tulle.mesh.peername import PeerName
from tulle.resources.policy import NOBODY

GARBAGE = b"\xff\x00garbage"


@pytest.fixture(params=["0.1", "0.6", "0.8", "0.10", "0.15", "0.16"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Store]:
    """With the state of a released version."""
    with closing(Store(write_state(request.param, tmp_path))) as opened:
        yield opened


def test_sound_records_are_left_alone(store: Store) -> None:
    before = load_records(store)  # it migrates old records
    assert load_records(store) == before == store.load()
    assert store.notes == []


def test_each_damaged_record_is_reported_and_a_copy_is_kept(store: Store) -> None:
    for record in store.load():
        if any(kind.describes(record) for kind in KINDS):
            store.notes.clear()
            store.commit([record._replace(value=GARBAGE)])
            records = load_records(store)
            assert [note for note in store.notes if record.kind in note] == store.notes != [], record
            assert Record(f"damaged:{record.kind}", record.key, GARBAGE) in records
            assert records == store.load()
            store.commit([record])


def test_a_container_whose_policy_is_damaged_denies_all(store: Store) -> None:
    store.commit([Record("rules", "netns:db", GARBAGE)])
    assert PolicyStore(load_records(store), lambda record: None).get("netns:db").text == NOBODY


def test_a_host_that_has_lost_its_destination_stays_in_its_cluster(store: Store) -> None:
    before = load_records(store)
    store.commit(departure(before, Destination(("192.0.2.1",))))
    store.commit([Record("joining", "destination", GARBAGE)])
    assert [record for record in load_records(store) if record.kind != "damaged:joining"] == before


def test_damaged_statements_keep_the_cluster_encrypted_and_a_revoked_host_out() -> None:
    lab = Lab(2)
    lab.introduce()
    revoked = lab.hosts[2].own.public
    lab.hosts[1].commands.revoke(revoked, b"another password")
    lab.settle(1)
    lab.records[1] |= {(kind, key): GARBAGE for kind, key in lab.records[1] if kind == STATEMENT}
    assert was_encrypted((kind, key, value) for (kind, key), value in lab.records[1].items())
    assert "was revoked" in lab.launch(1).gatekeeper.refuses(PeerName(2), revoked)


def test_a_damaged_policy_denies_all_even_on_a_read_only_disk(store: Store) -> None:
    damaged = Record("rules", "db", GARBAGE)
    store.commit([damaged])
    store._connection.execute("PRAGMA query_only = 1")
    assert PolicyStore(load_records(store), lambda _: None).get("db").text == NOBODY
    assert damaged in store.load()


def test_a_failed_move_restores_records_that_were_written_again(store: Store) -> None:
    before = store.load()
    store.commit(departure(before, Destination(("192.0.2.1",))))
    store.commit(before)
    store.commit(return_to_former(store.load()))
    assert store.load() == before
