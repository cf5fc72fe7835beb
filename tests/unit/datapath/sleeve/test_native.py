"""Two ends of a native path find each other, and notice what becomes of the network between them."""

from itertools import pairwise

import pytest

from datapath.sleeve.wire import LINK, PORT, Datagram, Wire
from tulle.datapath.sleeve.commands import ReceivedMessage, SendMessage, UdpAddress, UsePath
from tulle.datapath.sleeve.probe_messages import ProbeReply, ProbeRequest
from tulle.datapath.tables import ShortId
from tulle.datapath.transport import AddressConfirmed, Established, Lost, Remapped, TransportState

ELSEWHERE = UdpAddress("203.0.113.9", 41000)


def linked(**options: bytes) -> Wire:
    wire = Wire()
    wire.link(**options)
    wire.run(1)
    return wire


def stand_by(wire: Wire) -> None:
    """Both ends send frames by another path, or mean to."""
    for end in wire.ends:
        end.transport.stand_by(LINK, True, wire.now)


def spared() -> Wire:
    """A new link of which another path was tried, and works: said once for each."""
    wire = Wire()
    wire.link()
    stand_by(wire)
    stand_by(wire)
    return wire


def targets_of(wire: Wire) -> list[UdpAddress | None]:
    """Where frames go, from each end."""
    found = [end.target for end in wire.ends]
    return [
        target.endpoint if target is not None and target.short_id is not None else None for target in found
    ]


def until(wire: Wire, done: object, limit: float, flow: int = 5) -> None:
    """Let time pass until ``done`` is true."""
    assert callable(done)
    end = wire.now.mono + limit
    while not done():
        assert wire.now.mono < end, "it took too long"
        wire.run(0.05, flow)


def test_both_ends_find_each_other_though_only_one_knows_where() -> None:
    wire = linked()
    for side, end in enumerate(wire.ends):
        assert end.news == [Established(LINK, 1376)]
        assert end.target is not None
        assert (end.target.short_id, end.target.endpoint) == (ShortId(12 - side), wire.ends[1 - side].at)
        assert end.transport.status(LINK).rtt == pytest.approx(0.02, abs=0.001)


def test_a_dialler_that_is_too_early_asks_again_immediately() -> None:
    wire = Wire()
    wire.blocked = {0}
    wire.link()
    wire.run(0.05)
    wire.blocked.clear()
    wire.run(0.3)
    assert None not in targets_of(wire)


def test_a_standby_path_is_probed_rarely_but_within_the_nat_timeout() -> None:
    wire = linked()
    stand_by(wire)
    wire.run(30)
    before = wire.datagrams
    gaps: list[float] = []
    wire.tap = lambda datagram: gaps.append(datagram.arrives)
    wire.run(60)
    assert wire.datagrams - before < 60 * 2
    assert max(later - earlier for earlier, later in pairwise(gaps)) < 20


def test_a_path_is_not_probed_at_first_while_another_transport_is_tried_or_works() -> None:
    wire = Wire()
    wire.link()
    stand_by(wire)
    wire.run(0.4)
    assert wire.datagrams == 0
    for end in wire.ends:
        end.transport.stand_by(LINK, True, wire.now)
        assert "not tested" in end.transport.status(LINK).reason
    wire.run(2)
    assert None not in targets_of(wire), "relayed frames need it"
    wire.run(18)
    assert 0 < wire.datagrams < 10


def test_a_peer_learns_the_address_even_if_the_other_end_has_a_better_transport() -> None:
    wire = spared()
    wire.run(2)
    wire.ends[1].transport.stand_by(LINK, False, wire.now)
    until(wire, lambda: targets_of(wire)[1] is not None, 0.1)


@pytest.mark.parametrize("doubted", [False, True])
def test_an_unprobed_path_works_immediately_when_it_is_needed(doubted: bool) -> None:
    wire = spared()
    wire.run(5)
    for end in wire.ends:
        if doubted:
            end.transport.check_now(LINK, wire.now)
        else:
            end.transport.stand_by(LINK, False, wire.now)
    until(wire, lambda: None not in targets_of(wire), 0.1)


def test_a_path_that_is_cut_is_lost_soon_and_found_again() -> None:
    wire = linked()
    wire.run(5, flow=5)
    wire.blocked = {0, 1}
    until(wire, lambda: targets_of(wire) == [None, None], 2.1)
    assert all(isinstance(end.news[-1], Lost) for end in wire.ends)
    assert "a firewall between may block it" in wire.ends[0].transport.status(LINK).reason
    wire.blocked.clear()
    until(wire, lambda: None not in targets_of(wire), 1.5)


@pytest.mark.parametrize("blocked", [{0}, {1}, {0, 1}])
@pytest.mark.parametrize("idle", [20.0, 20.3, 20.6, 20.9])
def test_an_idle_path_that_is_cut_is_lost_too(blocked: set[int], idle: float) -> None:
    wire = linked()
    wire.run(idle)
    wire.blocked = blocked
    until(wire, lambda: targets_of(wire) == [None, None], 2.1, flow=0)


def test_an_overdue_reply_is_reported_once() -> None:
    wire = linked()
    wire.run(20)
    wire.blocked = {0, 1}
    wire.run(5)
    assert [end.overdue_replies for end in wire.ends] == [1, 1]


def test_one_end_tests_a_monitored_path_for_both() -> None:
    wire = linked()
    wire.run(20)
    before = wire.datagrams
    wire.run(60)
    assert 60 <= wire.datagrams - before < 180


def test_the_mtu_is_confirmed_often_only_for_large_frames() -> None:
    def large_probes(frames_are_small: bool) -> int:
        wire, sizes = linked(), list[int]()
        wire.run(20)
        wire.frames_are_small, wire.tap = frames_are_small, lambda datagram: sizes.append(datagram.size)
        wire.run(10, flow=1)
        return sizes.count(wire.ends[0].target.size)

    assert large_probes(frames_are_small=True) <= 2
    assert large_probes(frames_are_small=False) >= 30


def test_a_standby_path_is_probed_immediately_when_the_other_transport_fails() -> None:
    wire = linked()
    stand_by(wire)
    wire.run(30)
    wire.blocked = {0, 1}
    for end in wire.ends:
        end.transport.check_now(LINK, wire.now)
    until(wire, lambda: targets_of(wire) == [None, None], 1.2, flow=0)


def test_a_path_that_works_in_one_direction_is_not_established() -> None:
    wire = linked()
    wire.blocked = {0}
    until(wire, lambda: targets_of(wire) == [None, None], 3)
    wire.run(1)
    statuses = [end.transport.status(LINK) for end in wire.ends]
    assert [status.state for status in statuses] == [TransportState.LOST] * 2
    assert "are lost" in statuses[0].reason
    assert "no answer" in statuses[1].reason
    wire.blocked = {0, 1}
    wire.run(30)
    assert "no answer" in wire.ends[0].transport.status(LINK).reason, "it was heard, but is no longer"


def test_the_mtu_is_measured_for_each_direction() -> None:
    wire = linked()
    wire.most = {0: 1007, 1: 672}
    wire.run(8, flow=5)
    assert [end.target.size for end in wire.ends if end.target is not None] == [1007, 672]
    assert [end.transport.status(LINK).path_mtu for end in wire.ends] == [1035, 700]


def test_the_mtu_shrinks_and_grows_during_traffic() -> None:
    wire = linked()
    end = wire.ends[0]
    wire.run(3, flow=5)
    for most, limit in ((1372, 4.5), (1452, 20), (672, 4.5), (8972, 20)):
        wire.most[0] = most
        until(wire, lambda most=most: end.target is not None and end.target.size == most, limit)
    assert end.news == [Established(LINK, 1376)]


def test_loss_makes_groups_small_and_its_end_makes_them_large() -> None:
    wire = linked()
    wire.loss = 0.01
    wire.run(10, flow=300)
    assert [end.target.group for end in wire.ends if end.target is not None] == [1, 1]
    assert wire.ends[0].transport.status(LINK).loss == pytest.approx(0.01, abs=0.006)
    wire.loss = 0.0
    wire.run(25, flow=300)
    assert [end.target.group for end in wire.ends if end.target is not None] == [0, 0]


def test_heavy_loss_and_reordering_do_not_lose_the_path() -> None:
    wire = linked()
    wire.loss, wire.jitter = 0.1, 0.2
    wire.run(120, flow=5)
    assert [end.news for end in wire.ends] == [[Established(LINK, 1376)]] * 2


def test_a_nat_that_chooses_another_mapping_is_followed_immediately() -> None:
    wire = linked()
    wire.mapping = ELSEWHERE
    until(wire, lambda: targets_of(wire)[1] == ELSEWHERE, 1.2)
    wire.run(1)
    assert wire.ends[0].news == [Established(LINK, 1376), Remapped()]
    assert wire.ends[1].news == [Established(LINK, 1376)]
    assert wire.ends[0].transport.sightings() == {2: ELSEWHERE}


def test_the_leading_end_follows_a_peer_that_moves() -> None:
    wire = linked()
    wire.ends[1].at = ELSEWHERE
    until(wire, lambda: targets_of(wire)[0] == ELSEWHERE, 1.2)
    assert wire.ends[0].news == [Established(LINK, 1376)]
    assert wire.ends[1].news == [Established(LINK, 1376), Remapped()]


def test_an_address_that_does_not_answer_gets_no_frames() -> None:
    """A copy of an authentic question, sent on from elsewhere, proves nothing."""
    wire = linked()
    copies: list[Datagram] = []
    wire.tap = copies.append
    wire.run(1)
    for datagram in copies:
        datagram.source = ELSEWHERE
        wire.arrive(datagram)
    wire.run(10)
    assert ELSEWHERE not in targets_of(wire)


def test_garbage_and_unsolicited_replies_are_ignored() -> None:
    wire = linked()
    end = wire.ends[0]
    (path,) = end.open
    told = ProbeReply(7_000_000, ELSEWHERE, 1, 2).encode()
    for message in (b"", b"\x01", b"\x02" * 39, bytes(500), b"\xff" * 60, told):
        end.transport.arrived(ReceivedMessage(path, message, ELSEWHERE, 100), wire.now)
    wire.run(1)
    assert targets_of(wire)[0] == wire.ends[1].at
    assert end.transport.sightings() == {2: UdpAddress("10.0.0.1", PORT)}


def test_a_flood_of_requests_gets_a_bounded_number_of_replies() -> None:
    wire = linked()
    end = wire.ends[0]
    (path,) = end.open
    before = wire.datagrams
    for number in range(2000):
        source = UdpAddress("198.51.100.1", number)
        end.transport.arrived(
            ReceivedMessage(path, ProbeRequest(number, True).encode(), source, 100), wire.now
        )
    wire.settle()
    assert wire.datagrams - before <= 220
    wire.run(2)
    assert targets_of(wire)[0] == wire.ends[1].at


def test_a_peer_without_a_short_id_cannot_be_sent_frames_until_it_has_one() -> None:
    wire = linked()
    end = wire.ends[0]
    end.transport.short_id_changed(LINK, None, wire.now)
    wire.settle()
    assert targets_of(wire)[0] is None
    assert end.transport.status(LINK).state is TransportState.UNUSABLE
    end.transport.short_id_changed(LINK, ShortId(99), wire.now)
    wire.settle()
    assert end.target is not None
    assert end.target.short_id == 99
    assert isinstance(end.news[-1], Established)


def test_a_silent_path_is_retried_for_ever_at_a_low_rate() -> None:
    wire = Wire()
    wire.blocked = {0, 1}
    wire.link()
    wire.run(120)
    before = wire.datagrams
    wire.run(60)
    assert 20 <= wire.datagrams - before <= 60
    wire.blocked.clear()
    until(wire, lambda: None not in targets_of(wire), 3)


@pytest.mark.parametrize("side", [0, 1], ids=["initiator", "other end"])
def test_datagrams_leave_from_the_address_that_the_peer_uses(side: int) -> None:
    """The initiator only replies from it, so that it can move to another uplink."""
    wire = linked()
    end = wire.ends[side]
    assert end.target is not None
    probe = ProbeRequest(9, True).encode()
    end.transport.arrived(
        ReceivedMessage(end.target.path, probe, end.target.endpoint, 60, "192.0.2.77"), wire.now
    )
    events = end.transport.collect()
    sources = [event.local for event in events if isinstance(event, SendMessage)]
    assert sources[0] == "192.0.2.77"
    assert [event.local for event in events if isinstance(event, UsePath)] == ["192.0.2.77"] * side


@pytest.mark.parametrize("kernel_path_failed", [False, True])
def test_overload_excuses_missing_replies_unless_the_kernel_is_silent_too(kernel_path_failed: bool) -> None:
    wire = linked()
    stand_by(wire)
    transport = wire.ends[0].transport
    transport.schedule.load.extra_timeout = 5.0
    wire.blocked = {0, 1}
    transport.check_now(LINK, wire.now)
    wire.run(0.5)
    transport.stand_by(LINK, not kernel_path_failed, wire.now)
    wire.run(1)
    assert (transport.status(LINK).state is TransportState.LOST) == kernel_path_failed


@pytest.mark.slow
@pytest.mark.parametrize("worked_for", [0, 33])
@pytest.mark.parametrize("blocked", [{0}, {1}, {0, 1}])
def test_an_outage_is_not_loss(worked_for: int, blocked: set[int]) -> None:
    wire = Wire()
    wire.blocked = set() if worked_for else blocked
    wire.link()
    wire.run(worked_for, 1)
    wire.blocked = blocked
    wire.run(20, 1)
    wire.blocked = set()
    for _ in range(40):
        wire.run(1, 1)
        losses = [end.transport.status(LINK).loss for end in wire.ends]
        assert not any(losses)
    assert losses == [0, 0]


def test_a_path_on_standby_follows_the_mtu_only_while_it_carries_relayed_frames() -> None:
    wire, sizes = spared(), list[int]()
    wire.tap = lambda datagram: sizes.append(datagram.size)
    wire.run(30)
    assert max(sizes) < 200
    for size in (1472, 1392):
        wire.most[0] = size
        until(wire, lambda size=size: wire.ends[0].target.size == size, 6)


@pytest.mark.parametrize("blocked", [set(), {0}])
def test_only_a_reply_confirms_the_address(blocked: set[int]) -> None:
    wire = linked()
    end, other = wire.ends
    wire.blocked = blocked
    end.transport.confirm_addresses(end.transport.sightings().keys(), wire.now)
    wire.run(0.2)
    confirmed = [event.endpoint for event in end.news if isinstance(event, AddressConfirmed)]
    assert confirmed == ([] if blocked else [other.at])


def test_a_host_that_stays_busy_notices_a_smaller_mtu() -> None:
    wire = linked()
    end = wire.ends[0]
    wire.run(3, flow=5)
    end.transport.schedule.load.extra_timeout = 0.2
    wire.most[0] = 1372
    until(wire, lambda: end.target.size == 1372, 10)
