"""Tunnels are bound to the WireGuard device. A TUN device plays it, since not every kernel has WireGuard."""

import fcntl
import os
import struct
from ipaddress import IPv4Address

import pytest

from lab import Lab, probe, wait_until
from lab.wiretap import Wiretap
from netns.vxlan_lab import make_nodes, open_path
from tulle.datapath.tables import Hop, ShortId, Tables, Tree

OWN, PEER = IPv4Address("241.0.0.1"), IPv4Address("247.1.2.3")
TUNSETIFF, IFF_TUN = 0x400454CA, 1
SECRET = b"for the other container only"


def test_no_route_and_no_firewall_is_needed_to_keep_plaintext_off_the_uplink(lab: Lab) -> None:
    (node,) = make_nodes(lab, 1)
    if node.path.reason:
        pytest.skip(f"{probe.KERNEL_LACKS} source addresses in tunnel keys")
    host = node.host
    tun = host.inside(lambda: os.open("/dev/net/tun", os.O_RDWR))
    lab.at_end(lambda: os.close(tun))
    fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"tulle-wg", IFF_TUN))
    host.ip(f"address add {OWN}/32 dev tulle-wg scope link", "link set tulle-wg up")
    host.ip("route add default via 10.99.0.254", "neigh add 10.99.0.254 lladdr 02:00:00:00:00:99 dev eth0")
    host.ip("route add 224.0.0.0/4 dev eth0")
    host.nft("table ip reroute { chain out { type route hook output priority 0; meta mark set 7; }; }")
    node.path.close()
    node.path = open_path(host, wireguard=OWN)
    peer, hop = ShortId(2), Hop(str(PEER), str(OWN))
    node.path.apply(Tables(node.id, {peer: hop}, {peer: hop}, {node.id: Tree(None, ((peer, hop),))}))
    box = node.container()
    box.ip("neigh add 10.1.0.2 lladdr 02:00:00:00:00:02 dev tulle0")

    with Wiretap(host, "eth0") as uplink, box.socket() as sender:
        with Wiretap(host, "tulle-wg") as device:
            wait_until(lambda: sender.sendto(SECRET, ("10.1.0.2", 7000)) and device.heard(SECRET))
        header = next(packet for packet in device.frames if SECRET in packet)[:20]
        assert header[12:] == OWN.packed + PEER.packed
        assert sum(struct.unpack("!10H", header)) % 0xFFFF == 0
        for damage in (
            "ip route flush table local",
            "tc qdisc delete dev tulle-wg clsact",
            "ip link set tulle-wg down",
            "ip address flush dev tulle-wg",
            "ip link delete tulle-wg",
        ):
            host.run(*damage.split())
            sender.sendto(SECRET, ("10.1.0.2", 7000))
    assert not uplink.heard(SECRET)
