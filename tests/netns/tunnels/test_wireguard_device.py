"""Frames through the kernel's WireGuard, with tables written by hand."""

import asyncio
import secrets
import socket

import pytest

from lab import Lab, probe, wait_until
from lab.wiretap import Wiretap
from netns.pmtu_lab import NARROW, OVERHEAD, insist, learned_mtu
from netns.vxlan_lab import BRIDGE, MTU, open_path
from netns.wireguard_tunnels import make_encrypted
from tulle.datapath.sleeve.commands import UdpAddress
from tulle.datapath.wireguard import CorrectEndpoint, WireguardPeer, inside_address
from tulle.host.firewall.tables import OwnTables
from tulle.host.reconcile.objects import restore
from tulle.host.wireguard.device import TABLE, Wireguard, is_available, remove_wireguard
from tulle.host.wireguard.endpoints import EndpointReconciler
from tulle.host.wireguard.netlink import Peer, WireguardSocket
from tulle.node.nat_traversal.agreement import public_key
from tulle.node.wireguard_keys import private_key

pytestmark = [
    pytest.mark.wireguard,
    pytest.mark.skipif(not is_available(), reason=f"{probe.KERNEL_LACKS} WireGuard"),
]

FULL_SIZE = MTU - 28


def test_frames_leave_encrypted_or_not_at_all(lab: Lab) -> None:
    _check_frames(lab, "10.99.0.")


def test_frames_leave_encrypted_over_ipv6(lab: Lab) -> None:
    _check_frames(lab, "fd99::")


def _check_frames(lab: Lab, underlay: str) -> None:
    one, other = make_encrypted(lab, 2, underlay)
    box, marker = one.containers[0], secrets.token_hex(16).encode()

    def speak() -> None:
        with box.socket() as sender:
            for size in (1, 40):
                sender.sendto(marker * size, (f"10.1.0.{other.number}", 7000))

    with Wiretap(one.host, "eth0") as wire, Wiretap(box, "tulle0") as inside:
        wait_until(lambda: box.pings("10.1.0.2"), what="a ping through WireGuard")
        assert box.pings("10.1.0.2", size=FULL_SIZE, whole=True)
        assert box.pings("10.1.0.2", size=5000)
        speak()
        one.host.ip(f"link delete {one.device.name}")
        speak()
        one.host.ip("route add 240.0.0.0/6 via 10.99.0.2", "route add 244.0.0.0/6 via 10.99.0.2")
        speak()
        assert not box.pings("10.1.0.2", wait=1)
        one.host.ip("route delete 240.0.0.0/6", "route delete 244.0.0.0/6")
        one.host.inside(lambda: restore(one.device.describe()))
        one.host.inside(lambda: restore(one.path.describe()))
        wait_until(lambda: box.pings("10.1.0.2"), what="a ping through a new device")
        wait_until(lambda: inside.heard(marker), what="the marker in clear where it is born")
        assert not wire.heard(marker)
        udp = [frame for frame in wire.frames if (frame[12:14], frame[23]) == (b"\x08\0", 17)]
        assert {int.from_bytes(frame[36:38], "big") for frame in udp} <= {6783}


def test_routed_tunnels_need_no_route_and_no_firewall_to_stay_secret(lab: Lab) -> None:
    """Kernels before 5.19 cannot bind a tunnel to the device."""
    one, _ = make_encrypted(lab, 2)
    one.path.close()
    one.path = open_path(one.host, wireguard=None)
    box, marker = one.containers[0], secrets.token_bytes(16)
    wait_until(lambda: box.pings("10.1.0.2"), what="a ping through WireGuard")
    one.host.nft("flush ruleset")
    one.host.ip("route add default via 10.99.0.2", f"route flush table {TABLE}")
    with Wiretap(one.host, "eth0") as wire, box.socket() as sender:
        sender.sendto(marker, ("10.1.0.2", 7000))
        one.host.run("ping", "-c1", "-W60", "-p", b"afterwards".hex(), "10.99.0.2")
        wait_until(lambda: wire.heard(b"afterwards"))
    assert not wire.heard(marker)


def test_no_rule_or_route_outlasts_the_device(lab: Lab) -> None:
    host = lab.host()
    host.inside(Wireguard(BRIDGE, private_key(bytes(32)), 6783, MTU).start)
    host.inside(lambda: remove_wireguard(BRIDGE))
    assert "240.0.0.0" not in host.run("sh", "-c", "ip rule; ip route show table all").stdout


def test_an_endpoint_without_a_route_does_not_stop_other_corrections(lab: Lab) -> None:
    host, device = lab.host(), Wireguard(BRIDGE, private_key(bytes(32)), 6783, MTU)
    lost, near = (public_key(private_key(secrets.token_bytes(32))) for _ in range(2))
    wanted = {lost: UdpAddress("192.0.2.1", 6783), near: UdpAddress("10.99.0.2", 6783)}
    roamed, reported = UdpAddress("10.99.0.3", 6783), {}

    async def correct() -> None:
        device.start()
        device.use([WireguardPeer(key, inside_address(key), endpoint) for key, endpoint in wanted.items()])
        with WireguardSocket() as kernel:
            kernel.change_peers(device.name, [Peer(key, inside_address(key), roamed) for key in wanted], ())
        reconciler = EndpointReconciler(OwnTables(), device, reported.update)
        for key, endpoint in wanted.items():
            reconciler.correct(CorrectEndpoint(key, roamed, endpoint, ""))
        await reconciler.check.finish()

    host.inside(lambda: asyncio.run(correct()))
    assert reported == {lost: roamed, near: wanted[near]}


def test_hosts_of_a_cloud_that_uses_the_addresses_inside(lab: Lab) -> None:
    """Also those in other subnets, where return routes are checked strictly."""
    one, two = make_encrypted(lab, 2, "240.1.0.")
    one.host.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")
    two.host.ip("address add 240.2.0.1/32 dev lo")
    one.host.ip("route add default via 240.1.0.2")
    for address in ("240.1.0.2", "240.2.0.1"):
        assert one.host.run("ping", "-c", "1", "-W", "60", address, timeout=90).returncode == 0
    wait_until(lambda: one.containers[0].pings("10.1.0.2"), what="a ping through WireGuard")


def test_no_host_can_spoof_another_hosts_id(lab: Lab) -> None:
    one, two, three = make_encrypted(lab, 3)
    wait_until(lambda: three.containers[0].pings("10.1.0.1"), what="a ping through WireGuard")
    with Wiretap(one.host, one.device.name) as device:
        for source in (two.ip, three.ip):
            three.host.ip(f"address replace {source}/32 dev {three.device.name}")
            with three.host.socket() as sender:
                sender.bind((source, 0))
                sender.sendto(source.encode(), (one.ip, 6784))
        wait_until(lambda: device.heard(three.ip.encode()), what="what a host says in its own name")
        assert not device.heard(two.ip.encode())


def test_broadcasts_reach_every_host_once(lab: Lab) -> None:
    nodes = make_encrypted(lab, 3)
    boxes = [node.containers[0] for node in nodes]
    wait_until(lambda: all(boxes[0].pings(f"10.1.0.{number}") for number in (2, 3)), what="pings")
    taps = [Wiretap(box, "tulle0") for box in boxes[1:]]
    with taps[0], taps[1], boxes[0].socket() as sender:
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sender.sendto(b"to everybody", ("10.1.0.255", 7000))
        for tap in taps:
            wait_until(lambda tap=tap: tap.heard(b"to everybody"), what="a broadcast")  # type: ignore[misc]
            assert len([frame for frame in tap.frames if b"to everybody" in frame]) == 1


def test_a_packet_too_large_for_a_path_through_wireguard_is_answered_with_icmp(lab: Lab) -> None:
    one, _ = make_encrypted(lab, 2)
    box = one.containers[0]
    wait_until(lambda: box.pings("10.1.0.2"), what="a ping through WireGuard")
    one.host.ip(f"link set {one.device.name} mtu {NARROW}")
    insist(box, 2, MTU)
    assert learned_mtu(box, 2) == NARROW - OVERHEAD
    assert box.pings("10.1.0.2", size=NARROW - OVERHEAD - 28, whole=True)
