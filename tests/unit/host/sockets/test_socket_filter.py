"""What the kernel lets through to a socket, on the loopback device."""

import random
import socket
from collections.abc import Iterator

import pytest

from tulle.host.sleeve.udp import UdpSocket
from tulle.host.sockets.socket_filter import accept_only

Pair = tuple[socket.socket, socket.socket]


@pytest.fixture
def pair() -> Iterator[Pair]:
    """A sender, and the receiver that it is connected to."""
    with (
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as receiver,
    ):
        receiver.bind(("127.0.0.1", 0))
        receiver.settimeout(0.2)
        sender.connect(receiver.getsockname())
        yield sender, receiver


def passed(pair: Pair, datagrams: list[bytes]) -> list[bytes]:
    """Those that arrive before it is quiet."""
    sender, receiver = pair
    for datagram in datagrams:
        sender.send(datagram)
    arrived = []
    while True:
        try:
            arrived.append(receiver.recv(2000))
        except TimeoutError:
            return arrived


@pytest.mark.parametrize("count", [1, 2, 7, 100])
def test_only_datagrams_of_known_paths_arrive(pair: Pair, count: int) -> None:
    rng = random.Random(count)
    native = [rng.randbytes(8) for _ in range(count)]
    names = [bytes(5) + bytes([number + 1]) for number in range(count)]  # they differ at their end only
    assert accept_only(pair[1], [*native, *names])
    ours = [beginning + rng.randbytes(30) for beginning in (*native, *names)]
    others = [rng.randbytes(60) for _ in range(50)]
    others += [known[:4] + bytes([known[4] ^ 1]) + known[5:] + bytes(20) for known in native]
    others += [bytes(5) + bytes([number]) + bytes(20) for number in (0, 201)] + [b"", b"x", native[0][:7]]
    assert passed(pair, [*others, *ours, *others]) == ours


def test_without_a_path_nothing_arrives(pair: Pair) -> None:
    assert accept_only(pair[1], [])
    assert passed(pair, [b"", b"hello", bytes(1000)]) == []


def test_more_paths_than_a_filter_holds(pair: Pair) -> None:
    known = [bytes([0, 1, high, low, 0, 0, 0, 0]) for high in range(30) for low in range(100)]
    assert not accept_only(pair[1], known)
    assert passed(pair, [b"hello"]) == [b"hello"]


def test_dropped_datagrams_are_counted() -> None:
    ours = UdpSocket(0, "127.0.0.1")
    try:
        ours.accept_only([b"12345678"])
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            for _ in range(3):
                sender.sendto(b"somebody else's", ("127.0.0.1", ours.port))
        assert ours.refused == 3
        assert ours.receive_one(memoryview(bytearray(100))) is None
    finally:
        ours.close()
