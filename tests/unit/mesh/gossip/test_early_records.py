"""Records of unknown peers are kept for a limited time, and up to a limit."""

import math

from tulle.instant import Instant
from tulle.mesh.gossip.early_records import KEEP_SECONDS, MAX_RECORDS, EarlyRecords
from tulle.mesh.peername import PeerName

KNOWN, UNKNOWN = PeerName(1), PeerName(2)


def at(mono: float) -> Instant:
    return Instant(mono, 1e9 + mono)


def test_records_of_known_peers_do_not_expire() -> None:
    records = EarlyRecords()
    records.known = {KNOWN}
    assert records.admit(KNOWN, at(0))
    assert KNOWN not in records
    assert records.next_deadline() == math.inf


def test_records_of_unknown_peers_expire() -> None:
    records = EarlyRecords()
    assert records.admit(UNKNOWN, at(5))
    assert UNKNOWN in records
    assert records.next_deadline() == 5 + KEEP_SECONDS
    assert records.overdue(at(5 + KEEP_SECONDS - 0.1)) == []
    assert records.overdue(at(5 + KEEP_SECONDS)) == [UNKNOWN]
    records.drop(UNKNOWN)
    assert records.overdue(at(5 + KEEP_SECONDS)) == []


def test_a_record_stays_if_its_peer_appears_in_time() -> None:
    records = EarlyRecords()
    known = {KNOWN}
    records.known = known
    records.admit(UNKNOWN, at(0))
    known.add(UNKNOWN)
    assert records.overdue(at(KEEP_SECONDS)) == []
    assert UNKNOWN not in records


def test_unknown_peer_ids_are_kept_up_to_a_limit() -> None:
    records = EarlyRecords()
    assert all(records.admit(PeerName(number), at(0)) for number in range(10, 10 + MAX_RECORDS))
    assert not records.admit(UNKNOWN, at(0))
    records.drop(PeerName(10))
    assert records.admit(UNKNOWN, at(0))
