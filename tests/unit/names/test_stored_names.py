from ipaddress import IPv4Address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from names.builders import ME, entry
from tulle.events import Save
from tulle.instant import Instant
from tulle.mesh.peername import PeerName
from tulle.names import stored_names
from tulle.names.entry import Entry, Key
from tulle.names.nameserver import Nameserver

entries = st.builds(
    lambda host, container, address, version, tombstone: Entry(
        Key(host, ME, container, address), version, tombstone
    ),
    st.text(st.characters(codec="utf-8")),
    st.text(st.characters(codec="utf-8")),
    st.integers(0, 2**32 - 1),
    st.integers(0, 2**62),
    st.integers(0, 2**40),
)


@given(entries)
def test_a_saved_entry_comes_back(each: Entry) -> None:
    saved = stored_names.save(each)
    assert saved.kind == stored_names.KIND
    assert saved.value is not None
    assert stored_names.restore(saved.key, saved.value, ME) == each


@given(entries, entries)
def test_two_keys_never_share_a_record(one: Entry, other: Entry) -> None:
    assert (stored_names.save(one).key == stored_names.save(other).key) == (one.key == other.key)


def test_an_entry_comes_back_under_the_name_that_the_peer_has_now() -> None:
    saved = stored_names.save(entry(origin=ME))
    assert saved.value is not None
    assert stored_names.restore(saved.key, saved.value, PeerName(9)).key.origin == PeerName(9)


def test_forgetting_deletes_the_record_that_saving_wrote() -> None:
    forgotten = stored_names.forget(entry().key)
    assert (forgotten.key, forgotten.value) == (stored_names.save(entry()).key, None)


@pytest.mark.parametrize(
    ("key", "value"),
    [("", b"[0,0]"), ('["a","b"]', b"[0,0]"), ('["a","b",1]', b"\0"), ('["a","b",1]', b"[0]")],
)
def test_damage_is_a_value_error(key: str, value: bytes) -> None:
    with pytest.raises(ValueError):
        stored_names.restore(key, value, ME)


@pytest.mark.parametrize(("old", "new"), [("a.example", "example"), ("example", "a.example")])
def test_names_move_between_a_domain_and_its_parent(old: str, new: str) -> None:
    before, now, address = Nameserver(PeerName(1), old), Instant(0, 1), IPv4Address("10.32.0.1")
    for name in ("web", "web.a"):
        before.add("container", f"{name}.{old}", address, now)
    saved = [
        (event.kind, event.key, event.value)
        for event in before.collect()
        if isinstance(event, Save) and event.value
    ]
    after = Nameserver(PeerName(1), new, saved[::-1])
    after.tick(now)
    assert {key.hostname for key in after.directory.at(int(address))} == {f"web.{new}.", f"web.a.{new}."}
