"""A path returns to the control connection's address after an outage there."""

from dataclasses import replace

import pytest

from datapath.sleeve.wire import LINK, PORT, Datagram, Wire
from tulle.datapath.sleeve.commands import ReceivedMessage, SendMessage, UdpAddress
from tulle.datapath.sleeve.probe_messages import ProbeRequest
from tulle.datapath.transport import Lost

PRIVATE = [UdpAddress(f"10.0.0.{number}", PORT) for number in (1, 2)]
PUBLIC = [UdpAddress(f"192.0.2.{number}", PORT) for number in (1, 2)]
PRIVATE_SIZE = 1372


class TwoUnderlays(Wire):
    """The link is on the private underlay, which drops the datagrams from the ends in ``dropped``."""

    def __init__(self, dropped: set[int]) -> None:
        super().__init__()
        self.dropped: set[int] = set()
        self.link()
        self.ends[0].transport.add_addresses(LINK, [PUBLIC[1]], self.now)
        self.run(3)
        self.dropped = dropped
        self.run(5)
        assert self.in_use() == PUBLIC

    def arrive(self, datagram: Datagram) -> None:
        side = self.ends.index(datagram.sender)
        if datagram.target in PUBLIC:
            super().arrive(replace(datagram, source=PUBLIC[side], target=PRIVATE[1 - side]))
        elif side not in self.dropped and datagram.size <= PRIVATE_SIZE:
            super().arrive(datagram)

    def in_use(self) -> list[UdpAddress]:
        return [end.target.endpoint for end in reversed(self.ends) if end.target]


@pytest.mark.parametrize("dropped", [{0}, {1}, {0, 1}])
def test_both_ends_return_and_measure_the_mtu(dropped: set[int]) -> None:
    wire = TwoUnderlays(dropped)
    wire.dropped = set()
    wire.run(20, flow=1)
    assert wire.in_use() == PRIVATE
    assert [end.target.size for end in wire.ends if end.target] == [PRIVATE_SIZE] * 2
    assert not any(isinstance(event, Lost) for end in wire.ends for event in end.news)


def test_a_path_on_standby_returns_because_wireguard_uses_its_address() -> None:
    wire = TwoUnderlays({0, 1})
    for end in wire.ends:
        end.transport.stand_by(LINK, True, wire.now)
    wire.dropped = set()
    wire.run(62)
    assert wire.in_use() == PRIVATE


def test_an_underlay_that_keeps_failing_is_not_used() -> None:
    wire = TwoUnderlays({0, 1})
    for second in range(60):
        wire.dropped = set() if second % 10 < 8 else {0, 1}
        wire.run(1)
        assert wire.in_use() == PUBLIC


@pytest.mark.parametrize("dropped", [{0}, {1}])
def test_lost_trial_probes_are_not_packet_loss(dropped: set[int]) -> None:
    wire = TwoUnderlays(dropped)
    wire.frames_are_small = True
    wire.run(100, flow=1)
    assert [end.transport.status(LINK).loss for end in wire.ends] == pytest.approx([0, 0], abs=0.002)


def test_a_trial_probe_does_not_change_the_source_address_of_frames() -> None:
    wire = TwoUnderlays({1})
    end = wire.ends[1]
    (path,) = end.open
    probe = ProbeRequest(9, False, is_trial=True).encode()
    end.transport.arrived(ReceivedMessage(path, probe, PUBLIC[0], 60, PRIVATE[1].ip), wire.now)
    assert [type(event) for event in end.transport.collect()] == [SendMessage]
