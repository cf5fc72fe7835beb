"""Hosts that have left the cluster."""

import pytest

from tulle.errors import BadMessage
from tulle.instant import Instant
from tulle.mesh.channel import Broadcast
from tulle.mesh.gossip.packed_message import pack
from tulle.mesh.outages import SEARCH
from tulle.mesh.peername import PeerName
from tulle.node.departures import Departures

NOW = Instant(100.0, 0.0)
HOST, OTHER = PeerName(2), PeerName(3)


def told(payload: bytes) -> Departures:
    one = Departures()
    one.merge("weave", payload, OTHER, False, NOW)
    return one


def test_all_hosts_learn_of_a_departure() -> None:
    leaving = Departures()
    leaving.leave(HOST, 77, NOW)
    assert leaving.outbox == [Broadcast(frozenset({HOST}))]
    (said,) = leaving.encode_some("weave", frozenset({HOST}), NOW)
    one = told(said)
    assert one.changed
    assert one.left == {HOST}
    assert one.merge("weave", said, OTHER, False, NOW).fresh == frozenset()
    assert one.digest(False, NOW) == leaving.digest(False, NOW) != b""
    assert one.compare(leaving.digest(False, NOW), False, HOST, NOW) == frozenset()
    assert one.compare(b"?", False, HOST, NOW) == {HOST}


def test_a_host_that_starts_again_is_back() -> None:
    one = told(pack(1, [(HOST, 77, 60)]))
    one.seen(HOST, 77)
    assert one.left == {HOST}, "it has not closed its connections yet"
    one.seen(HOST, 5)
    assert not one.left


def test_nobody_looks_for_a_host_for_longer() -> None:
    one = told(pack(1, [(HOST, 77, 60)]))
    assert one.next_deadline() == NOW.mono + SEARCH
    late = NOW.later(SEARCH - 1)
    assert told(*one.encode_all("weave", late)).left == set(), "others do not begin again"
    one.tick(NOW.later(SEARCH))
    assert not one.left


def test_impossible_hosts_are_left_out() -> None:
    assert told(
        pack(1, [(0, 77, 9), (1 << 48, 77, 9), (OTHER, 0, 9), (OTHER, 7, -9), (HOST, 77, 9)])
    ).left == {HOST}
    assert not told(b"\x02?").left
    with pytest.raises(BadMessage):
        told(pack(1, ["?"]))
