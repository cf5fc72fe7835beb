"""Hosts with WireGuard in one mesh with others, and behind relays."""

import secrets
import socket

import pytest

from e2e.multicast_lab import PORT, Tap, numbered, received, send
from e2e.weave_lab import THEIR_CONTAINER, dialled, heard, weave_peer
from e2e.wireguard_lab import PASSWORD, transports
from lab import Lab, probe, wait_until
from lab.wiretap import Wiretap
from tulle.host.wireguard.device import is_available

pytestmark = [
    pytest.mark.wireguard,
    pytest.mark.skipif(not is_available(), reason=f"{probe.KERNEL_LACKS} WireGuard"),
]


def test_a_relay_cannot_read_and_multicast_goes_to_listeners_only(lab: Lab) -> None:
    """Three hosts; the one in the middle is the only one that reaches both others."""
    one, two, three = hosts = lab.make_hosts(3)
    lab.cut(one, three)
    two.begin_launch("--password", PASSWORD)
    one.begin_launch("--password", PASSWORD, two)
    three.begin_launch("--password", PASSWORD, two)
    for host in hosts:
        host.wait_ready()
    boxes = [host.container("box") for host in hosts]
    addresses = [host.attach(box).ip for host, box in zip(hosts, boxes, strict=True)]
    wait_until(lambda: all(transports(host) == {"wireguard"} for host in hosts), 60)
    wait_until(lambda: "over h2, encrypted end to end" in one.view("connections"), 60)
    wait_until(lambda: boxes[0].pings(addresses[2]), what="a ping over the relay")

    near, far = secrets.token_bytes(16), secrets.token_bytes(16)
    with Wiretap(two, "tulle-wg") as relay, Wiretap(boxes[2], "tulle0") as end:
        for marker, address in ((far, addresses[2]), (near, addresses[1])):
            boxes[0].run("ping", "-c", "5", "-i", "0.2", "-p", marker.hex(), str(address))
        wait_until(lambda: relay.heard(near) and end.heard(far), what="both are heard at their ends")
        assert not relay.heard(far)
    assert boxes[0].pings(addresses[2], size=1376 - 28, whole=True)

    group = "239.1.2.3"
    with boxes[1].join(group, PORT) as listener:
        with Tap(three) as third:

            def reaches_only_the_listener() -> bool:
                """Everybody gets everything until the hosts have told each other who listens."""
                return boxes[0].reaches((group, PORT), listener) and not third.frames(b"listening?")

            wait_until(reaches_only_the_listener, 40, "the group is known")
            send(boxes[0], group, numbered("multicast"))
            assert received(30, listener) == [numbered("multicast")]
            assert third.frames(b"multicast") == 0
        with boxes[2].join(group, PORT) as behind:
            wait_until(lambda: boxes[0].reaches((group, PORT), listener, behind), 40, "it is known there")
            send(boxes[0], group, numbered("both"))
            assert received(30, listener, behind) == [numbered("both")] * 2


def test_a_weave_net_peer_and_hosts_with_wireguard_in_one_mesh(lab: Lab) -> None:
    """The peer reaches the second host over the first, and broadcasts pass both transports."""
    one, two, theirs = lab.make_hosts(3)
    lab.cut(two, theirs)
    words = ("--ipalloc-init", "consensus=1", "--password", PASSWORD, "--weave-net-peers", "allow")
    one.begin_launch(*words)
    two.begin_launch(*words, one)
    for host in (one, two):
        host.wait_ready()
    boxes = [host.container("box") for host in (one, two)]
    addresses = [host.attach(box) for host, box in zip((one, two), boxes, strict=True)]
    with weave_peer(theirs, PASSWORD) as peer:
        dialled(peer, theirs, one)
        wait_until(lambda: transports(one) == {"wireguard", "sleeve"}, 60)
        for box in boxes:
            wait_until(lambda box=box: box.pings(THEIR_CONTAINER), 60, "their container answers")  # type: ignore[misc]
        for number, address in enumerate(addresses):
            assert peer.pings(address.ip, number)
        with Wiretap(boxes[0], "tulle0") as near, boxes[1].socket() as sender:
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            sender.sendto(b"to everybody", (str(addresses[0].network.broadcast_address), 7000))
            wait_until(lambda: near.heard(b"to everybody") and heard(peer, b"to everybody"))
            assert sum(b"to everybody" in frame for frame in near.frames) == heard(peer, b"to everybody") == 1
