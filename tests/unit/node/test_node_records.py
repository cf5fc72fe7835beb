"""The records of the short id and of the peers."""

import pytest

from tulle.datapath.tables import SHORT_IDS, ShortId
from tulle.mesh.peername import PeerName
from tulle.node.records import known_peers_record, restored_known_peers, restored_short_id, short_id_record


def test_saved_records_are_restored_among_other_records() -> None:
    record = short_id_record(ShortId(4095))
    assert record.value is not None
    assert restored_short_id([("daemon", "name", b"x"), (record.kind, record.key, record.value)]) == 4095


@pytest.mark.parametrize("value", [b"", b"-1", b"4096", b"x", "\N{SUPERSCRIPT TWO}".encode(), b"1" * 5000])
def test_invalid_records_are_ignored(value: bytes) -> None:
    record = short_id_record(ShortId(1))
    assert SHORT_IDS == 4096
    assert restored_short_id([(record.kind, record.key, value)]) is None


def test_nothing_saved() -> None:
    assert restored_short_id([]) is None
    assert restored_known_peers([]) == {}


def test_peers_are_restored() -> None:
    peers = {PeerName(2): ("10.0.0.2", 6783), PeerName(3): ("2001:db8::3", 7000)}
    record = known_peers_record(peers)
    assert record.value is not None
    assert (
        restored_known_peers([("node", "short-id", b"1"), (record.kind, record.key, record.value)]) == peers
    )


@pytest.mark.parametrize("value", [b"", b"{}", b"[1]", b'[["x","10.0.0.1:1"]]', b"\xff"])
def test_invalid_peers_are_not_restored(value: bytes) -> None:
    assert restored_known_peers([("node", "peers", value)]) == {}
    assert restored_known_peers([("node", "peers", b'[["::2","nowhere"]]')]) == {}
