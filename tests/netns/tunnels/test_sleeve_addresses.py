"""The sleeve's socket on a host with several addresses."""

import select
from collections.abc import Iterator
from contextlib import closing

import pytest

from lab import Lab
from lab.namespace import Namespace
from netns.support import wait_for_ipv6
from tulle.datapath.sleeve.commands import UdpAddress
from tulle.host.sleeve.control_messages import Source
from tulle.host.sleeve.udp import UdpSocket
from tulle.host.sockets.msghdr import Vectors


@pytest.fixture
def space(lab: Lab) -> Namespace:
    made = lab.container("server")
    made.ip("link set lo up")
    for number in (1, 2):
        made.ip(f"address add 192.0.2.{number}/32 dev lo", f"address add fd00::{number}/128 dev lo nodad")
    wait_for_ipv6(made)
    return made


def arrivals(at: UdpSocket) -> Iterator[Source]:
    """The sources of the next datagrams, read by both kinds of calls in turn."""
    buffer = memoryview(bytearray(1 << 16))
    while True:
        for receive in (lambda: at.receive_one(buffer), lambda: at.receive([Vectors([buffer])])[0]):
            assert select.select([at], [], [], 60)[0]
            received = receive()
            assert received is not None
            assert isinstance(received[2], Source)
            yield received[2]


@pytest.mark.parametrize(("bound", "prefix"), [("", "192.0.2."), ("0.0.0.0", "192.0.2."), ("", "fd00::")])
def test_the_sleeve_replies_from_the_address_that_the_peer_used(
    space: Namespace, bound: str, prefix: str
) -> None:
    first, second, lost = (f"{prefix}{number}" for number in (1, 2, 3))
    with (
        closing(space.inside(lambda: UdpSocket(0, bound))) as server,
        closing(space.inside(lambda: UdpSocket(0, first))) as client,
    ):
        at_server, at_client = arrivals(server), arrivals(client)
        for address in (first, second, second, first):
            client.send((b"probe",), UdpAddress(address, server.port))
            assert next(at_server).local == address
        peer, pieces = UdpAddress(first, client.port), Vectors([memoryview(bytearray(8)) for _ in range(4)])
        for wanted, seen in ((second, second), (lost, first)):
            server.send((b"reply",), peer, local=wanted)
            assert next(at_client).ip == seen
            server.send_many(pieces, 2, 16, 2, peer, wanted)
            server.flush()
            assert next(at_client).ip == seen
        assert server.unsent == 0
