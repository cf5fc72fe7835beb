"""The kernel transport, against another transport or a Weave Net peer played by the test."""

import itertools
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tulle.datapath import heartbeat
from tulle.datapath.echo import SMALL, Echo
from tulle.datapath.tables import ShortId
from tulle.datapath.tap_frame import ECHO_ETHERTYPE, ControlFrame, Delivery, decode
from tulle.datapath.transport import (
    Activity,
    Answered,
    Established,
    Lost,
    Neighbour,
    SendControl,
    SendFrame,
    Silent,
    TransportEvent,
    TransportState,
)
from tulle.datapath.vxlan import ACKNOWLEDGE, VxlanTransport
from tulle.instant import Instant
from tulle.mesh.mesh_events import LinkId
from tulle.mesh.peername import PeerName

MTU = 1376
IN_USE = Activity(in_use=frozenset({PeerName(2)}), monitored=frozenset())
FULL = MTU + 14
ME, OTHER = ShortId(1), ShortId(2)
LINK = LinkId(11)
NATIVE = Neighbour(LINK, PeerName(2), OTHER, "10.0.0.2", "10.0.0.1", 77, native=True, secret=False)
WEAVE = replace(NATIVE, native=False)


class World:
    """A transport, and the other host: its kernel, and the daemon if it has one."""

    def __init__(self, neighbour: Neighbour = NATIVE) -> None:
        self.now = Instant(1000.0, 0.0)
        self.transport = VxlanTransport(ME, MTU, 6784, watch_uid=99)
        self.neighbour = neighbour
        self.events: list[TransportEvent] = []
        self.largest = FULL
        self.kernel_answers = True
        self.sent: list[ControlFrame] = []

    def up(self) -> None:
        self.transport.link_up(self.neighbour, self.now)
        self.settle()

    def settle(self) -> None:
        """Carry out what the transport wants; the other kernel answers at once."""
        while events := self.transport.collect():
            for event in events:
                if isinstance(event, SendFrame):
                    self.carry(decode(event.data))
                else:
                    self.events.append(event)

    def carry(self, frame: ControlFrame) -> None:
        self.sent.append(frame)
        size = len(frame.payload) + 14
        if frame.ethertype == ECHO_ETHERTYPE and self.kernel_answers and size <= self.largest:
            payload = frame.payload[:4] + b"\x02" + frame.payload[5:]
            self.arrive(ControlFrame(frame.src, frame.dst, ECHO_ETHERTYPE, payload, "10.0.0.2"))

    def arrive(self, frame: ControlFrame) -> None:
        self.transport.frame(frame.encode(), self.now)

    def heartbeat(self, uid: int = 77, size: int = FULL) -> None:
        payload = heartbeat.encode(uid, size)
        self.arrive(ControlFrame(ME, OTHER, heartbeat_type(), payload, "10.0.0.2"))
        self.settle()

    def run(self, seconds: float) -> None:
        """Let time pass, with a tick whenever one is due."""
        end = self.now.mono + seconds
        while (due := self.transport.next_deadline()) <= end:
            self.now = Instant(max(due, self.now.mono), 0.0)
            self.transport.tick(self.now)
            self.settle()
        self.now = Instant(end, 0.0)

    def run_with_traffic(self, seconds: int) -> None:
        for _ in range(seconds):
            self.transport.used({self.neighbour.remote_ip}, self.now)
            self.run(1)

    def news(self) -> list[TransportEvent]:
        events, self.events = self.events, []
        return events

    @property
    def state(self) -> TransportState:
        return self.transport.status(LINK).state


def heartbeat_type() -> int:
    return 0


def world(neighbour: Neighbour = NATIVE) -> World:
    made = World(neighbour)
    made.up()
    return made


# Our own peers


def test_a_native_peer_is_established_by_its_kernel_alone() -> None:
    w = world()
    w.run(0.1)
    assert w.news() == [Established(LINK, MTU)]
    status = w.transport.status(LINK)
    assert status.state is TransportState.ESTABLISHED
    assert (status.mtu, status.encrypted, status.reason) == (MTU, False, "")
    assert status.rtt == 0


def test_probes_of_a_path_in_use_have_full_size_and_name_the_peer() -> None:
    w = world()
    w.run_with_traffic(8)
    echoes = [frame for frame in w.sent if frame.ethertype == ECHO_ETHERTYPE]
    assert all((frame.dst, frame.src, frame.delivery) == (OTHER, ME, Delivery.DIRECT) for frame in echoes)
    assert len([frame for frame in echoes if len(frame.payload) + 14 == FULL]) >= 10
    assert len(echoes) <= 14


def test_an_idle_path_gets_one_full_size_probe_in_ten_minutes() -> None:
    w = world()
    w.run_with_traffic(5)
    w.run(5)
    w.sent.clear()
    w.transport.used({"10.0.0.3"}, w.now)
    w.run(600)
    sizes = [len(frame.payload) + 14 for frame in w.sent]
    assert (sizes.count(FULL), sizes.count(SMALL)) == (1, 599)


def test_a_smaller_mtu_is_detected_within_two_seconds_of_the_first_traffic() -> None:
    w = world()
    w.run(10)
    w.largest = FULL - 1
    w.run(10)
    assert w.state is TransportState.ESTABLISHED
    w.run_with_traffic(2)
    assert w.state is TransportState.LOST


def test_a_smaller_mtu_of_an_idle_path_is_detected_within_ten_minutes() -> None:
    w = world()
    w.run(10)
    w.largest = FULL - 1
    w.run(600)
    assert w.state is TransportState.LOST
    assert w.transport.needed_path_mtu(LINK) == MTU + 50


def test_answers_over_another_path_are_ignored() -> None:
    w = world()
    w.kernel_answers = False
    w.run(10)
    w.news()
    for question in [frame for frame in w.sent if frame.ethertype == ECHO_ETHERTYPE][-4:]:
        payload = question.payload[:4] + b"\x02" + question.payload[5:]
        w.arrive(ControlFrame(ME, OTHER, ECHO_ETHERTYPE, payload, "10.0.0.3"))
    assert w.news() == []
    assert w.state is not TransportState.ESTABLISHED


def test_an_idle_path_is_probed_rarely_until_traffic_begins() -> None:
    w = world()
    w.transport.set_activity(Activity(monitored=frozenset()), w.now)
    w.run(10)
    w.sent.clear()
    w.run(100)
    assert len(w.sent) == 5
    w.kernel_answers = False
    w.transport.set_activity(IN_USE, w.now)
    w.run(1)
    assert w.state is TransportState.LOST


def test_a_path_that_stays_blocked_is_probed_rarely_until_traffic_begins() -> None:
    w = world()
    w.kernel_answers = False
    w.run(70)
    w.sent.clear()
    w.run(100)
    assert 5 <= len(w.sent) <= 15
    w.kernel_answers = True
    w.transport.set_activity(IN_USE, w.now)
    w.run(1)
    assert w.state is TransportState.ESTABLISHED


def test_a_lost_path_and_its_return_are_detected_within_two_seconds() -> None:
    w = world()
    w.transport.set_activity(IN_USE, w.now)
    w.run(10)
    w.news()
    w.kernel_answers = False
    w.run(2)
    silent, lost = w.news()
    assert silent == Silent(LINK)
    assert isinstance(lost, Lost)
    assert "6784" in lost.reason
    assert w.state is TransportState.LOST
    w.run(300)
    assert w.news() == []
    w.kernel_answers = True
    w.run(1)
    assert w.news() == [Established(LINK, MTU)]


def test_a_path_with_too_small_an_mtu_is_reported_as_such() -> None:
    w = World()
    w.largest = FULL - 1
    w.up()
    w.run(5)
    assert w.news() == []
    assert w.transport.needed_path_mtu(LINK) == MTU + 50
    assert w.state is TransportState.TRYING
    assert "full size (1376 bytes)" in w.transport.status(LINK).reason
    w.largest = FULL
    w.run(1)
    assert w.state is TransportState.ESTABLISHED


def test_a_path_that_works_in_one_direction_is_reported_as_such() -> None:
    w = World()
    w.kernel_answers = False
    w.up()
    w.run(1)
    assert "no answer" in w.transport.status(LINK).reason
    w.heartbeat()
    assert "ours do not" in w.transport.status(LINK).reason


def test_a_stopped_daemon_does_not_lose_its_paths() -> None:
    w = world()
    w.run(10)
    w.news()
    w.now = w.now.later(50)
    w.transport.tick(w.now)
    w.settle()
    w.run(10)
    assert w.news() == []


def test_heartbeats_of_native_peers_are_acknowledged_once() -> None:
    w = world()
    w.heartbeat()
    w.heartbeat()
    assert w.news().count(SendControl(LINK, ACKNOWLEDGE, b"")) == 1


def test_heartbeats_go_to_native_peers_that_do_not_answer() -> None:
    w = world()
    w.run(60)
    assert not any(frame.ethertype == heartbeat_type() for frame in w.sent)
    w.kernel_answers = False
    w.run(3)
    assert any(frame.ethertype == heartbeat_type() for frame in w.sent)


# Weave Net's peers


def test_a_weave_peer_is_established_by_its_acknowledgement() -> None:
    w = world(WEAVE)
    w.run(2)
    assert w.news() == []
    assert not any(frame.ethertype == ECHO_ETHERTYPE for frame in w.sent)
    assert len(w.sent) == 5
    assert all(heartbeat.is_valid(frame.payload, 77) for frame in w.sent)
    w.transport.control(LINK, ACKNOWLEDGE, b"", w.now)
    w.settle()
    assert w.news() == [Established(LINK, MTU)]
    w.sent.clear()
    w.run(30)
    assert len(w.sent) == 3


def test_weave_net_heartbeats_are_acknowledged_once() -> None:
    w = world(WEAVE)
    for _ in range(3):
        w.heartbeat()
    assert w.news() == [SendControl(LINK, ACKNOWLEDGE, b"")]


def test_a_foreign_or_truncated_heartbeat_is_not_acknowledged() -> None:
    w = world(WEAVE)
    w.heartbeat(uid=78)
    w.arrive(ControlFrame(ME, OTHER, 0, heartbeat.encode(77, FULL)[:-1]))
    w.arrive(ControlFrame(ME, ShortId(3), 0, heartbeat.encode(77, FULL)))
    w.arrive(ControlFrame(ShortId(9), OTHER, 0, heartbeat.encode(77, FULL)))
    w.settle()
    assert w.news() == []


def test_a_minute_of_silence_loses_a_weave_peer_and_a_heartbeat_brings_it_back() -> None:
    w = world(WEAVE)
    w.transport.control(LINK, ACKNOWLEDGE, b"", w.now)
    w.heartbeat()
    w.run(59)
    w.news()
    w.run(2)
    (lost,) = w.news()
    assert isinstance(lost, Lost)
    w.run(100)
    w.heartbeat()
    assert w.news() == [Established(LINK, MTU), SendControl(LINK, ACKNOWLEDGE, b"")][::-1]


def test_unknown_control_messages_are_ignored() -> None:
    w = world(WEAVE)
    w.transport.control(LINK, 1, bytes(64), w.now)
    w.transport.control(LinkId(5), ACKNOWLEDGE, b"", w.now)
    w.settle()
    assert w.news() == []


# What cannot be used at all


@pytest.mark.parametrize(
    ("neighbour", "state", "word"),
    [
        (replace(NATIVE, secret=True), TransportState.UNUSABLE, "encrypted"),
        (replace(NATIVE, remote_ip="fe80::2%eth0"), TransportState.UNUSABLE, "one interface"),
        (replace(NATIVE, mesh_port=7000), TransportState.UNUSABLE, "--port 7000 and we 6783"),
        (replace(NATIVE, short_id=None), TransportState.TRYING, "short id"),
    ],
)
def test_a_transport_that_cannot_be_used_gives_a_reason_and_sends_nothing(
    neighbour: Neighbour, state: TransportState, word: str
) -> None:
    w = world(neighbour)
    w.run(30)
    status = w.transport.status(LINK)
    assert status.state is state
    assert word in status.reason
    assert w.sent == []
    assert w.news() == []


def test_a_path_through_nat_is_tried_although_not_expected_to_work() -> None:
    w = World(replace(NATIVE, translated=True))
    w.kernel_answers = False
    w.up()
    w.run(10)
    status = w.transport.status(LINK)
    assert status.state is TransportState.UNUSABLE
    assert "NAT" in status.reason
    w.kernel_answers = True
    w.run(3)
    assert w.state is TransportState.ESTABLISHED
    w.kernel_answers = False
    w.run(10)
    assert w.state is TransportState.LOST
    assert "NAT" not in w.transport.status(LINK).reason


def test_a_peer_gets_its_short_id_later() -> None:
    w = world(replace(NATIVE, short_id=None))
    w.transport.short_id_changed(LINK, OTHER, w.now)
    w.run(1)
    assert w.news() == [Established(LINK, MTU)]


def test_changed_ids_do_not_interrupt() -> None:
    w = world()
    w.run(5)
    w.news()
    w.transport.short_id_changed(LINK, ShortId(200), w.now)
    w.transport.own_short_id(ShortId(201), w.now)
    w.sent.clear()
    w.run(5)
    assert {(frame.dst, frame.src) for frame in w.sent} == {(200, 201)}
    assert w.news() == []


def test_losing_the_short_id_loses_the_path() -> None:
    w = world()
    w.run(5)
    w.news()
    w.transport.short_id_changed(LINK, None, w.now)
    w.settle()
    (lost,) = w.news()
    assert isinstance(lost, Lost)


# Links that come and go


def test_a_new_link_to_the_same_peer_takes_over() -> None:
    w = world()
    newer = replace(NATIVE, link=LinkId(12), conn_uid=78)
    w.transport.link_up(newer, w.now)
    w.transport.link_down(LINK, w.now)
    w.run(1)
    assert Established(LinkId(12), MTU) in w.news()
    w.transport.link_down(LinkId(12), w.now)
    assert w.transport.next_deadline() == float("inf")
    with pytest.raises(KeyError):
        w.transport.status(LINK)


def test_an_answer_for_an_earlier_link_is_ignored() -> None:
    w = World()
    w.kernel_answers = False
    w.up()
    for sequence in range(10):
        payload = Echo(76, sequence, SMALL).encode()
        w.arrive(ControlFrame(ME, OTHER, ECHO_ETHERTYPE, payload[:4] + b"\x02" + payload[5:]))
    w.settle()
    assert w.news() == []


# Vanished peers


def test_watched_peers_get_echoes_and_their_answers_are_reported() -> None:
    w = World()
    w.transport.watch({ShortId(5): False, ShortId(6): True}, w.now)
    w.run(4.5)
    assert w.news() == [Answered(ShortId(5)), Answered(ShortId(6))] * 3
    assert {(frame.dst, frame.delivery) for frame in w.sent} == {(5, Delivery.DIRECT), (6, Delivery.ROUTED)}
    assert {len(frame.payload) + 14 for frame in w.sent} == {SMALL}
    w.transport.watch({}, w.now)
    assert w.transport.next_deadline() == float("inf")
    w.arrive(ControlFrame(ME, ShortId(5), ECHO_ETHERTYPE, b"tule\x02" + bytes(19)))
    w.settle()
    assert w.news() == []


def test_many_paths_are_served_in_few_turns() -> None:
    transport = VxlanTransport(ME, MTU, 6784, watch_uid=99)
    starts = itertools.count()
    for number in range(2, 202):
        neighbour = replace(NATIVE, link=LinkId(number), short_id=ShortId(number))
        transport.link_up(neighbour, Instant(next(starts) * 0.0025, 0))
    turns = 0
    while (due := transport.next_deadline()) < 10:
        transport.tick(Instant(due, 0))
        turns += 1
    assert turns < 10 / 0.02


@given(st.lists(st.binary(max_size=80)))
def test_garbage_from_the_tap_is_ignored(frames: list[bytes]) -> None:
    w = world()
    for data in frames:
        w.transport.frame(data, w.now)
        w.transport.frame(ControlFrame(ME, OTHER, ECHO_ETHERTYPE, data).encode(), w.now)
        w.transport.frame(ControlFrame(ME, OTHER, 0, data).encode(), w.now)
    w.settle()
    assert not any(isinstance(event, Lost) for event in w.news())


@pytest.mark.parametrize("overlap", [0, 10])
def test_a_second_path_to_a_peer_does_not_take_the_replies_of_the_first(overlap: float) -> None:
    """A direct path can open just after a link, before the topology shows that link."""
    host, direct_path = world(), replace(NATIVE, link=LinkId(-3), conn_uid=78)
    host.transport.link_up(direct_path, host.now)
    host.run(overlap)
    host.transport.link_down(direct_path.link, host.now)
    host.run(20)
    assert host.state is TransportState.ESTABLISHED
    assert not [event for event in host.news() if isinstance(event, Lost)]
