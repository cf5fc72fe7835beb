"""The sleeve on an interface whose transmit queue has stalled."""

import contextlib
from collections.abc import Iterator
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from lab import Lab
from lab.namespace import Namespace
from tulle.datapath.sleeve.commands import UdpAddress
from tulle.host.sleeve import backpressure
from tulle.host.sleeve.udp import UdpSocket
from tulle.host.sockets.msghdr import Vectors, room

HERE = "127.0.0.1"


@pytest.fixture
def space(lab: Lab) -> Namespace:
    return lab.host()


@pytest.fixture
def out(space: Namespace) -> Iterator[UdpSocket]:
    with contextlib.closing(space.inside(lambda: UdpSocket(0, HERE))) as made:
        yield made


def test_the_daemon_waits_once_for_a_stalled_interface(
    space: Namespace, out: UdpSocket, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Afterwards all is given up at once, for a while."""
    there, clock = UdpAddress(HERE, out.port), Mock(return_value=1000.0)
    monkeypatch.setattr(backpressure, "time", SimpleNamespace(monotonic=clock))
    monkeypatch.setattr(out._backpressure, "_writable", writable := Mock(wraps=out._backpressure._writable))
    space.run(
        "tc", "qdisc", "add", "dev", "lo", "root", "tbf", "rate", "800bit", "burst", "2kb", "limit", "10mb"
    )
    while not out.send((bytes(1400),), there):
        assert writable.poll.call_count == 0
    assert writable.poll.call_count == 1
    lost = out.unsent
    out.send_many(Vectors([room(1400)] * 16), 8, 2800, 8, there)
    out.flush()
    assert writable.poll.call_count == 1, "nobody waits for it a second time"
    assert out.unsent == lost + 8
    clock.return_value += 1
    assert out.send((bytes(1400),), there)
    assert writable.poll.call_count == 2

    space.run("tc", "qdisc", "del", "dev", "lo", "root")
    assert out.send((b"again",), there) == 0
