"""Only frames that arrive alone keep CPUs awake."""

import select
import socket
import time
from collections.abc import Iterator

import pytest

from host.sleeve.sleeve_wire import tap_frame
from tulle.datapath.sleeve.commands import NativePath, OpenPath, PathId
from tulle.host.sleeve.datagram_format import HEADER, Kind
from tulle.host.sleeve.sleeve import Sleeve
from tulle.host.sleeve.tap import PAUSE
from tulle.mesh.peername import PeerName

INDEX = 5


class PmQos:
    def __init__(self) -> None:
        self.times = 0

    def frame_received(self) -> bool:
        self.times += 1
        return True

    def release(self) -> None:
        """Nothing is held."""


@pytest.fixture
def pm_qos() -> PmQos:
    return PmQos()


@pytest.fixture
def sleeve(pm_qos: PmQos) -> Iterator[Sleeve]:
    made = Sleeve(0, "127.0.0.1", pm_qos=pm_qos)  # type: ignore[arg-type]
    made.do(OpenPath(PathId(1), NativePath(PeerName(9), 0, INDEX, None)))
    yield made
    made.close()


def come(sleeve: Sleeve, number: int, kind: Kind, body: bytes) -> bool:
    """A datagram comes after a pause; whether the loop has something to look at then."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        header = HEADER.pack(INDEX, number, int(kind), 0, 0, 0)
        sender.sendto(header + body, ("127.0.0.1", sleeve.socket.port))
    assert select.select([sleeve.socket], [], [], 60)[0]
    time.sleep(2 * PAUSE)
    return sleeve.receive()


def test_a_lone_frame_is_counted(sleeve: Sleeve, pm_qos: PmQos) -> None:
    assert [come(sleeve, number, Kind.FRAME, tap_frame(bytes(60))) for number in range(3)] == [True] * 3
    assert pm_qos.times == 3, "and the loop looks at its timers"


def test_control_messages_are_not_counted(sleeve: Sleeve, pm_qos: PmQos) -> None:
    come(sleeve, 0, Kind.FRAME, tap_frame(bytes(60)))
    come(sleeve, 1, Kind.MESSAGE, b"\0\2hi")
    come(sleeve, 2, Kind.FRAME, b"")  # of no path's making
    assert pm_qos.times == 1
