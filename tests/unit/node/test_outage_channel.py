"""Hosts without a daemon, as others report them."""

import pytest

from tulle.datapath.outages import Outage, Outages
from tulle.datapath.tables import ShortId, Tables
from tulle.errors import BadMessage
from tulle.instant import Instant
from tulle.mesh.channel import Gossip
from tulle.mesh.gossip.packed_message import pack
from tulle.mesh.outages import RESTART
from tulle.mesh.peername import PeerName
from tulle.node.outage_channel import OutageChannel

NOW = Instant(100.0, 0.0)
ME, HOST, OTHER = map(PeerName, (1, 2, 3))
ADDRESS = ("192.0.2.7", 6783)
NOBODY = [pack(1, [])]


def channel() -> tuple[Outages, OutageChannel]:
    outages = Outages(Tables(), NOW.mono)
    return outages, OutageChannel(outages, {HOST: ADDRESS}.get)


def with_one_outage() -> tuple[Outages, OutageChannel]:
    outages, one = channel()
    outages.add(Outage(ShortId(7), HOST, NOW.mono, frozenset({ME, OTHER})))
    return outages, one


def test_a_new_host_learns_who_has_no_daemon() -> None:
    outages, one = with_one_outage()
    assert one.encode_all("weave", NOW) == NOBODY, "its kernel has not answered yet"
    outages.answered(ShortId(7), NOW.mono, lambda _: True)
    (said,) = one.encode_all("weave", NOW)
    _, new = channel()
    merged = new.merge("weave", said, OTHER, False, NOW)
    assert merged.received == merged.fresh == {HOST}
    assert new.collect() == [Outage(ShortId(7), HOST, NOW.mono, frozenset({ME, OTHER}), address=ADDRESS)]
    assert new.collect() == []
    assert one.merge("weave", said, OTHER, False, NOW).fresh == frozenset()


def test_the_first_answer_of_a_kernel_is_news_for_hosts_that_have_connected_before() -> None:
    outages, one = with_one_outage()
    for _ in range(2):
        host = outages.answered(ShortId(7), NOW.mono, lambda _: True)
        assert host is not None
        one.answered(host)
    assert one.outbox == [Gossip(frozenset({HOST}))]


def test_a_host_whose_kernel_is_silent_is_not_reported() -> None:
    outages, one = with_one_outage()
    outages.answered(ShortId(7), NOW.mono, lambda _: True)
    assert one.encode_all("weave", NOW.later(RESTART - 1)) != NOBODY
    assert one.encode_all("weave", NOW.later(RESTART)) == NOBODY


def test_a_new_report_is_passed_on_before_we_have_reached_the_host() -> None:
    _, one = with_one_outage()
    assert one.encode_some("weave", frozenset({HOST}), NOW) != NOBODY
    assert one.encode_some("weave", frozenset({OTHER}), NOW) == NOBODY


def test_other_formats_and_impossible_hosts_are_ignored() -> None:
    _, one = channel()
    assert one.merge("weave", b"\x09?", OTHER, False, NOW).received == frozenset()
    impossible = [(0, 7, ()), (2, 4096, ()), (2, 7, (1 << 48,)), (2, -1, ())]
    for report in impossible:
        merged = one.merge("weave", pack(1, [report, (HOST, 7, ())]), OTHER, False, NOW)
        assert merged.received == {HOST}
    with pytest.raises(BadMessage):
        one.merge("weave", pack(1, ["?"]), OTHER, False, NOW)


@pytest.mark.parametrize(
    "text", ["", "?", "192.0.2.7", "127.0.0.1:6783", "224.0.0.1:1", "255.255.255.255:1", "0.0.0.0:1"]
)
def test_nothing_is_sent_to_an_address_that_is_no_host(text: str) -> None:
    _, one = channel()
    one.merge("weave", pack(1, [(HOST, 7, (ME,), text)]), OTHER, False, NOW)
    assert [host.address for host in one.collect()] == [None]


def test_reports_of_version_0_5_have_no_address() -> None:
    _, one = channel()
    assert one.merge("weave", pack(1, [(HOST, 7, (ME,))]), OTHER, False, NOW).fresh == {HOST}


def test_the_report_of_a_host_that_is_back_is_not_passed_on() -> None:
    outages, one = with_one_outage()
    outages.answered(ShortId(7), NOW.mono, lambda _: True)
    (said,) = one.encode_all("weave", NOW)
    informed = OutageChannel(Outages(Tables(), NOW.mono), {}.get, lambda peer: peer == HOST)
    assert not informed.merge("weave", said, OTHER, False, NOW).fresh
    assert informed.collect() == []
