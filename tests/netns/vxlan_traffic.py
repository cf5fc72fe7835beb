"""Sends and counts frames between the containers of ``vxlan_lab``."""

import socket
import struct
from collections.abc import Sequence

from lab import Container
from lab.container import receive_all
from lab.wait import wait_until
from netns.vxlan_lab import BRIDGE, Node
from tulle.host.bpf.layout import Counter

CHAIN = [(1, 2), (2, 3)]
GROUP = "239.1.2.3"


def pings(container: Container, number: int, **options: int | bool) -> bool:
    return container.pings(f"10.1.0.{number}", **options)  # type: ignore[arg-type]


def count(node: Node, counter: Counter) -> int:
    return node.path.counters()[counter]


def meet(containers: Sequence[Container]) -> None:
    """Everybody has heard of everybody, so that only the test's own frames are flooded from now on."""
    for one in containers:
        for other in containers:
            if one is not other:
                assert pings(one, int(other.name.rpartition("c")[2]))


def send_raw(container: Container, *frames: bytes) -> None:
    """Frames as they are, out of a container."""
    with container.inside(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW)) as raw:
        raw.bind(("tulle0", 0))
        for frame in frames:
            raw.send(frame)


def has_joined(node: Node) -> bool:
    """Whether the host's bridge has seen that its container wants the group; others are heard of, too."""
    port = f"port tl{node.number:012x} grp {GROUP}"
    return port in node.host.run("bridge", "mdb", "show", "dev", BRIDGE).stdout


def arrivals(nodes: Sequence[Node], sender: Container, frames: int = 20) -> list[int]:
    """How many of ``frames`` datagrams to a multicast group a container on each host receives; none twice."""
    receivers = [node.containers[0].join(GROUP, 5353) for node in nodes]
    try:
        for node in nodes:
            wait_until(lambda node=node: has_joined(node))  # type: ignore[misc]
        with sender.socket() as out:
            index = sender.inside(lambda: socket.if_nametoindex("tulle0"))
            request = struct.pack("4s4si", socket.inet_aton(GROUP), bytes(4), index)
            out.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, request)
            for number in range(frames):
                out.sendto(b"%d" % number, (GROUP, 5353))
        heard = receive_all(receivers, enough=lambda payloads: len(payloads) >= frames)
    finally:
        for receiver in receivers:
            receiver.close()
    for payloads in heard:
        assert len(set(payloads)) == len(payloads), "a datagram came twice"
    return [len(payloads) for payloads in heard]
