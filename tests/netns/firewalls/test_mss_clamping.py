"""External machines send segments that fit tulle's MTU, whatever MSS a container announces."""

import socket

import pytest

from netns.gateway_lab import OUTSIDE, Boxes, boxes, serve
from netns.support import Run
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER
from tulle.mtu import DEFAULT_MTU

__all__ = ["boxes"]

TIMESTAMPS = 12


@pytest.mark.slow
@pytest.mark.parametrize(("announced", "seen"), [(1460, DEFAULT_MTU - 40), (1000, 1000)])
def test_the_mss_of_egress_is_only_lowered(run: Run, boxes: Boxes, announced: int, seen: int) -> None:
    serve(run)
    # A client on an inner network, as with Docker-in-Docker, announces the MSS of that network.
    boxes["front"].ip(f"route replace default via {DEFAULT_RESOLVER} dev tulle0 advmss {announced}")
    with (
        boxes["outside"].socket(kind=socket.SOCK_STREAM) as server,
        boxes["front"].socket(kind=socket.SOCK_STREAM) as client,
    ):
        server.bind((OUTSIDE, 80))
        server.listen()
        client.settimeout(30)
        client.connect((OUTSIDE, 80))
        with server.accept()[0] as connection:
            assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) == seen - TIMESTAMPS
