"""Low-MTU paths in the underlay: containers learn the path MTU, and nothing is fragmented."""

import pytest

from lab import Lab
from netns.pmtu_lab import NARROW, OVERHEAD, insist, learned_mtu, route_between, speak_ipv6
from netns.vxlan_lab import BRIDGE, Postman, connect, full_mesh, make_nodes, transfer
from tulle.host.bpf.layout import Counter

pytestmark = pytest.mark.slow


def test_the_path_mtu_of_a_router_between_two_hosts_is_learned(lab: Lab) -> None:
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    containers = [node.container() for node in nodes]
    assert containers[0].pings("10.1.0.2")
    route_between(lab, nodes[0], nodes[1], NARROW)
    insist(containers[0], 2, 1376)
    assert learned_mtu(containers[0], 2) == NARROW - OVERHEAD
    assert containers[0].pings("10.1.0.2", size=NARROW - OVERHEAD - 28, whole=True)
    assert nodes[0].path.counters()[Counter.ICMP_DELIVERED] >= 1
    assert nodes[0].path.macs()[bytes.fromhex("020000000002")] == 2


def test_the_path_mtu_of_a_router_behind_a_relay_is_learned(lab: Lab) -> None:
    nodes = make_nodes(lab, 3)
    connect(nodes, [(1, 2), (2, 3)])
    containers = [node.container() for node in nodes]
    assert containers[0].pings("10.1.0.3")
    route_between(lab, nodes[1], nodes[2], NARROW)
    insist(containers[0], 3, 1376)
    assert learned_mtu(containers[0], 3) == NARROW - OVERHEAD
    assert containers[0].pings("10.1.0.3", size=NARROW - OVERHEAD - 28, whole=True)
    assert nodes[1].path.counters()[Counter.ICMP_RETURNED] >= 1
    assert nodes[0].path.macs()[bytes.fromhex("020000000003")] == 3
    assert nodes[0].path.macs()[bytes.fromhex("020000000001")] is None


def test_the_low_mtu_of_a_relays_interface_is_learned(lab: Lab) -> None:
    nodes = make_nodes(lab, 3)
    connect(nodes, [(1, 2), (2, 3)])
    containers = [node.container() for node in nodes]
    assert containers[0].pings("10.1.0.3")
    nodes[1].host.ip(f"route add {nodes[2].ip}/32 dev eth0 mtu lock {NARROW}")
    insist(containers[0], 3, 1376)
    assert learned_mtu(containers[0], 3) == NARROW - OVERHEAD


def test_a_masqueraded_client_learns_the_path_mtu(lab: Lab) -> None:
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    entrance, server, client = nodes[0].host, nodes[1].container(), lab.container("client")
    nodes[0].container()
    entrance.ip(
        f"link add outside up type veth peer name eth0 netns {client.name}",
        "address add 10.96.0.1/24 dev outside",
        f"address add 10.1.0.254/24 dev {BRIDGE}",
        f"route add {nodes[1].ip}/32 dev eth0 mtu lock {NARROW}",
    )
    client.ip("address add 10.96.0.2/24 dev eth0", "link set eth0 up", "route add default via 10.96.0.1")
    entrance.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    entrance.nft(
        "table ip clients { chain out { type nat hook postrouting priority 100;"
        " ip saddr 10.96.0.2 masquerade; }; }"
    )
    assert transfer(client, server, "10.1.0.2", 300_000) == 300_000
    assert learned_mtu(client, 2) == NARROW - OVERHEAD


def test_ipv6_learns_the_path_mtu(lab: Lab) -> None:
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    containers = [node.container() for node in nodes]
    speak_ipv6(containers)
    assert containers[0].pings("fd00::2")
    nodes[0].host.ip(f"route add {nodes[1].ip}/32 dev eth0 mtu lock 1400")
    insist(containers[0], 2, 1376, "fd00::")
    assert learned_mtu(containers[0], 2, "fd00::") == 1400 - OVERHEAD


def test_the_low_mtu_of_a_tunnel_behind_a_sleeve_is_learned(lab: Lab) -> None:
    """The relay's reply returns along the packet's path, by the other transport."""
    nodes = make_nodes(lab, 3)
    connect(nodes, [(1, 2), (2, 3)], [(1, 2)])
    containers = [node.container() for node in nodes]
    speak_ipv6(containers)
    with Postman(nodes):
        assert containers[0].pings("10.1.0.3")
        assert containers[0].pings("fd00::3")
        nodes[1].host.ip(f"route add {nodes[2].ip}/32 dev eth0 mtu lock 1400")
        for prefix in ("10.1.0.", "fd00::"):
            insist(containers[0], 3, 1376, prefix)
            assert learned_mtu(containers[0], 3, prefix) == 1400 - OVERHEAD
        assert containers[0].pings("10.1.0.3", size=1400 - OVERHEAD - 28, whole=True)
    assert nodes[1].path.counters()[Counter.ICMP_RETURNED] >= 2
    assert nodes[0].path.macs()[bytes.fromhex("020000000003")] == 3
