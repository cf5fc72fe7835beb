"""Tunnels are bound to the WireGuard device. A TUN device plays it, since not every kernel has WireGuard."""

import fcntl
import os
import struct
from ipaddress import IPv4Address

import pytest

from lab import Lab, probe, wait_until
from lab.wiretap import Wiretap
from netns.vxlan_lab import BRIDGE, Node, make_nodes, open_path
from tulle.datapath.tables import Hop, ShortId, Tables, Tree
from tulle.host.firewall.ruleset import FirewallConfig, Wanted, whole_table
from tulle.host.nftables import nft

pytestmark = [pytest.mark.wireguard, pytest.mark.gate]

OWN, PEER = IPv4Address("241.0.0.1"), IPv4Address("247.1.2.3")
TUNSETIFF, IFF_TUN = 0x400454CA, 1
SECRET = b"for the other container only"
REROUTE = "table ip reroute { chain out { type route hook output priority 0; meta mark set 7; }; }"


@pytest.fixture
def node(lab: Lab) -> Node:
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
    node.path.close()
    node.path = open_path(host, wireguard=OWN)
    peer, hop = ShortId(2), Hop(str(PEER), str(OWN))
    node.path.apply(Tables(node.id, {peer: hop}, {peer: hop}, {node.id: Tree(None, ((peer, hop),))}))
    box = node.container()
    box.ip("neigh add 10.1.0.2 lladdr 02:00:00:00:00:02 dev tulle0")
    return node


def assert_reaches_the_device(node: Node) -> None:
    with Wiretap(node.host, "tulle-wg") as device, node.containers[-1].socket() as sender:
        wait_until(lambda: sender.sendto(SECRET, ("10.1.0.2", 7000)) and device.heard(SECRET))
    header = next(packet for packet in device.frames if SECRET in packet)[:20]
    assert header[12:] == OWN.packed + PEER.packed
    assert sum(struct.unpack("!10H", header)) % 0xFFFF == 0


def test_no_route_and_no_firewall_is_needed_to_keep_plaintext_off_the_uplink(node: Node) -> None:
    host, box = node.host, node.containers[-1]
    host.nft(REROUTE)
    with Wiretap(host, "eth0") as uplink, box.socket() as sender:
        assert_reaches_the_device(node)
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


def test_a_firewall_that_drops_multicast_does_not_drop_tunnels(node: Node) -> None:
    host, config = node.host, FirewallConfig(BRIDGE, wireguard="tulle-wg")
    host.inside(lambda: nft.apply_here(whole_table(config, [str(PEER)], Wanted())))
    host.nft("table ip raw { chain out { type filter hook output priority raw; }; }")
    host.nft("add rule ip raw out ip daddr 224.0.0.0/4 drop")
    host.nft('insert rule inet tulle leaving oifname "tulle-wg" accept')  # although it is a TUN device
    assert_reaches_the_device(node)
    host.nft("flush ruleset\n" + host.run("nft", "list", "ruleset").stdout)
    assert_reaches_the_device(node)

    host.nft(REROUTE)
    with Wiretap(host, "eth0") as uplink, node.containers[-1].socket() as sender:
        sender.sendto(SECRET, ("10.1.0.2", 7000))
    assert not uplink.heard(SECRET)
