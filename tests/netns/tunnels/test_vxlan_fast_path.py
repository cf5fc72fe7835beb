"""Tunnel packets skip the hosts' IP stacks, and only while these would have let them pass.

No event loop runs on these hosts unless a test starts one, so they behave like hosts without a daemon.
"""

import asyncio
import os
import re
import secrets
import select
import socket
import struct
from collections.abc import Sequence

import pytest

from lab import Container, Host, Lab, probe, wait_until
from lab.lab import FAST_PATH
from lab.namespace import run
from lab.wiretap import Wiretap
from netns.living import Living
from netns.pmtu_lab import NARROW, OVERHEAD, learned_mtu, route_between, speak_ipv6
from netns.vxlan_lab import (
    BRIDGE,
    MTU,
    PORT,
    Node,
    Postman,
    connect,
    full_mesh,
    make_nodes,
    survey_uplinks,
    transfer,
)
from netns.wireguard_tunnels import make_encrypted
from testlib.families import also_over_ipv6
from tulle.datapath.tables import Tables
from tulle.host.bpf import hook_order
from tulle.host.bpf.filters import Direction
from tulle.host.bpf.layout import Counter, Traffic
from tulle.host.bpf.loader import BpfObject
from tulle.host.fast_path import tcx
from tulle.host.netlink.netlink_socket import NetlinkSocket
from tulle.host.reconcile.objects import restore
from tulle.host.vxlan import device
from tulle.host.vxlan.device import remove_device
from tulle.host.wireguard.device import is_available as has_wireguard

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not tcx.is_available(), reason=f"{probe.KERNEL_LACKS} TCX"),
    pytest.mark.skipif(not FAST_PATH, reason="LAB_FAST_PATH=off"),
]

ROUND_TRIPS = 100
AMOUNT = 5_000_000
SEGMENTING = ("tso", "tx-udp_tnl-segmentation", "tx-udp_tnl-csum-segmentation")
FRAME = 14 + 20 + 8
"""Headers of a frame with a UDP datagram."""
XFRM, NEW_POLICY, ACKNOWLEDGED = 6, 0x13, 4
BLOCK_EVERYTHING = struct.Struct("=40xH118xBB6x")
"""Of ``struct xfrm_userpolicy_info``: family, direction (1 is out) and action (1 is block)."""


class Conversation:
    """A UDP socket in the first container of each of two hosts."""

    def __init__(self, lab: Lab, near: Node, far: Node, prefix: str = "10.1.0.") -> None:
        family = socket.AF_INET6 if ":" in prefix else socket.AF_INET
        self.near, self.far = (node.containers[0].socket(family) for node in (near, far))
        for end, node in ((self.near, near), (self.far, far)):
            lab.at_end(end.close)
            end.bind((f"{prefix}{node.number}", 0))
        self.near.connect(self.far.getsockname())
        self.far.connect(self.near.getsockname())

    def talk(self, size: int = 100, marker: bytes = b"") -> None:
        for _ in range(ROUND_TRIPS):
            payload = marker + os.urandom(size)
            self.near.send(payload)
            self.far.send(self.far.recv(1 << 16))
            assert self.near.recv(1 << 16) == payload

    def discard_late_datagrams(self) -> None:
        """A datagram that arrives after its burst would put all later round trips out of step."""
        for end in (self.near, self.far):
            poll = select.poll()
            poll.register(end, select.POLLIN)
            while poll.poll(0):
                end.recv(1 << 16)

    def arrives(self, sender: socket.socket, receiver: socket.socket, marker: bytes = b"") -> bool:
        """Whether any datagram of a burst arrives."""
        marker = marker or os.urandom(16)
        for _ in range(20):
            sender.send(marker)
        patience, heard = receiver.gettimeout(), False
        receiver.settimeout(0.1)
        try:
            while True:
                heard |= receiver.recv(1 << 16) == marker
        except TimeoutError:
            receiver.settimeout(patience)
            return heard


def seen_by_stacks(nodes: Sequence[Node]) -> list[int]:
    """Of each host, the bytes of tunnel packets that its input hook and its output hook have seen."""
    listed = "".join(node.host.run("nft", "list table inet seen").stdout for node in nodes)
    return list(map(int, re.findall(r"bytes (\d+)", listed)))


def watch_stacks(nodes: Sequence[Node]) -> None:
    chains = "".join(
        f"chain {hook} {{ type filter hook {hook} priority 0; udp dport {PORT} counter; }}\n"
        for hook in ("input", "output")
    )
    for node in nodes:
        node.host.nft(f"table inet seen {{\n{chains}}}")


def shares_of_stacks(nodes: Sequence[Node], conversation: Conversation, size: int = 100) -> list[float]:
    conversation.discard_late_datagrams()
    before = seen_by_stacks(nodes)
    conversation.talk(size)
    total = ROUND_TRIPS * (size + FRAME + 36)  # at least: IPv6 headers are longer
    return [(now - earlier) / total for now, earlier in zip(seen_by_stacks(nodes), before, strict=True)]


def wait_fast(nodes: Sequence[Node], conversation: Conversation, size: int = 100) -> None:
    """On a busy machine, more packets take the regular path, because proofs expire between them."""
    wait_until(lambda: max(shares_of_stacks(nodes, conversation, size)) < 0.5, what="the fast path")


def begin(lab: Lab, nodes: Sequence[Node]) -> Conversation:
    """A conversation between the first and the last of these connected hosts, on the fast path."""
    watch_stacks(nodes)
    for node in (nodes[0], nodes[-1]):
        if not node.containers:
            node.container()
    assert nodes[0].containers[0].pings(f"10.1.0.{nodes[-1].number}")
    conversation = Conversation(lab, nodes[0], nodes[-1])
    wait_fast(nodes, conversation)
    return conversation


def pair(lab: Lab) -> tuple[list[Node], Conversation]:
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    return nodes, begin(lab, nodes)


def reconcile(node: Node, peer: Node) -> str | None:
    """What a daemon does every few seconds; returns the obstacle of the status."""
    survey_uplinks(node)
    return node.path.fast_path.obstacle(peer.id)


def programs(host: Host, directions: Sequence[Direction] = tuple(Direction)) -> list[int]:
    """The ids of the TCX programs on the host's uplink."""
    index = host.inside(lambda: socket.if_nametoindex("eth0"))
    return host.inside(lambda: [found for way in directions for found in hook_order.tcx_programs(index, way)])


def recorded_packet(nodes: Sequence[Node], conversation: Conversation) -> bytes:
    """A tunnel packet of the first host, with its link header and complete checksums."""
    nodes[0].host.run("ethtool", "-K", "eth0", "tx", "off")
    with Wiretap(nodes[1].host, "eth0") as wire:
        conversation.near.send(b"recorded")
        assert conversation.far.recv(100) == b"recorded"
    return next(frame for frame in wire.frames if frame.endswith(b"recorded"))


def send_both_ways(near: Container, far: Container, number: int = 2) -> None:
    assert transfer(near, far, f"10.1.0.{number}", AMOUNT) == AMOUNT
    assert transfer(far, near, "10.1.0.1", AMOUNT) == AMOUNT


@also_over_ipv6
def test_packets_skip_both_stacks_and_are_counted(lab: Lab) -> None:
    nodes, conversation = pair(lab)
    near, far = (node.containers[0] for node in nodes)
    assert [reconcile(*nodes), reconcile(*nodes[::-1])] == ["", ""]
    wait_fast(nodes, conversation, MTU - 28)

    def traffic() -> tuple[Traffic, Traffic]:
        return nodes[0].path.traffic(nodes[1].id), nodes[1].path.traffic(nodes[0].id)

    def counted_exactly() -> tuple[Traffic, Traffic]:
        """The counts after a conversation without other packets: ARP may come between."""
        before = traffic()
        conversation.talk()
        sent, received = traffic()
        assert [
            (sent.tx_packets - before[0].tx_packets, sent.tx_bytes - before[0].tx_bytes),
            (received.rx_packets - before[1].rx_packets, received.rx_bytes - before[1].rx_bytes),
        ] == [(ROUND_TRIPS, ROUND_TRIPS * (100 + FRAME))] * 2
        return sent, received

    def missing(sent: Traffic, received: Traffic) -> int:
        return sent.tx_packets - received.rx_packets

    lost_at_start = missing(*wait_until(counted_exactly))  # a bridge may flood before the underlay works
    send_both_ways(near, far)
    wait_until(lambda: missing(*traffic()) == lost_at_start, what="all sent packets are counted as received")
    speak_ipv6([near, far])
    assert near.pings("fd00::2")
    wait_fast(nodes, Conversation(lab, *nodes, prefix="fd00::"))
    assert transfer(near, far, "fd00::2", AMOUNT, socket.AF_INET6) == AMOUNT
    drops = [counter for counter in Counter if counter.name.startswith("DROP")]
    assert not any(node.path.counters()[drop] for node in nodes for drop in drops)


@also_over_ipv6
def test_both_paths_write_the_same_headers(lab: Lab) -> None:
    """With the ECN bits of the container, and the DSCP that the host's firewall sets."""
    nodes, conversation = pair(lab)
    over_ipv6 = ":" in nodes[0].ip
    nodes[0].host.nft(
        "table inet shaping { chain out { type filter hook postrouting priority 0;"
        f" udp dport {PORT} {'ip6' if over_ipv6 else 'ip'} dscp set af41; }}; }}"
    )
    conversation.near.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, 1)
    nodes[0].path._configure()  # the next packet takes the regular path
    with Wiretap(nodes[1].host, "eth0") as wire:
        wait_fast(nodes, conversation, 333)
    outer = 70 if over_ipv6 else 50
    from_near = [frame for frame in wire.frames if frame[outer + 26 : outer + 30] == bytes([10, 1, 0, 1])]
    sent = [frame for frame in from_near if len(frame) == 333 + FRAME + outer]
    assert len(sent) >= ROUND_TRIPS
    if over_ipv6:
        (headers,) = {frame[: outer + 14] for frame in sent}
        assert headers[14:18] == struct.pack(">I", 6 << 28 | (34 << 2 | 1) << 20)
    else:
        without_id_and_checksum = {frame[:18] + frame[20:24] + frame[26:64] for frame in sent}
        assert [headers[15] for headers in without_id_and_checksum] == [34 << 2 | 1]


@also_over_ipv6
@pytest.mark.slow
def test_checksums_are_right_for_a_receiver_without_the_fast_path(lab: Lab) -> None:
    """As an older version. Without offloads, the sender computes checksums and the receiver checks them."""
    nodes, conversation = pair(lab)
    near, far = (node.containers[0] for node in nodes)
    nodes[1].host.inside(tcx.detach_everywhere)
    for node in nodes:
        node.host.run("ethtool", "-K", "eth0", "tx", "off", "rx", "off")
    speak_ipv6([near, far])
    assert near.pings("fd00::2")
    for talking in (conversation, Conversation(lab, *nodes, prefix="fd00::")):
        for size in (1, 100, 333):
            wait_fast(nodes[:1], talking, size)
    send_both_ways(near, far)
    assert transfer(near, far, "fd00::2", AMOUNT, socket.AF_INET6) == AMOUNT
    for receiver in (nodes[1].host, far):
        assert set(re.findall(r"CsumErrors +(\d+)", receiver.run("nstat", "-asz").stdout)) == {"0"}


@also_over_ipv6
@pytest.mark.slow
def test_a_damaged_tunnel_header_is_refused(lab: Lab) -> None:
    """A packet is repeated with another TTL over IPv4, or source port over IPv6, but the same checksum."""
    nodes, conversation = pair(lab)
    damaged = bytearray(recorded_packet(nodes, conversation))
    damaged[55 if ":" in nodes[0].ip else 22] ^= 1
    with nodes[0].host.socket(socket.AF_PACKET, socket.SOCK_RAW) as sender:
        for _ in range(5):
            sender.sendto(damaged, ("eth0", 0))
            conversation.talk()  # fails if anything else arrives


@pytest.mark.slow
def test_packets_that_a_host_forwards_skip_the_stacks(lab: Lab) -> None:
    """An external client reaches a container through another host, as with a published port."""
    nodes, conversation = pair(lab)
    entry, client = nodes[0].host, lab.host()
    entry.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    entry.ip(f"address add 10.1.0.254/24 dev {BRIDGE}")
    entry.nft(
        "table ip published { chain out { type nat hook postrouting priority 100;"
        f" oifname {BRIDGE} masquerade; }}; }}"
    )
    client.ip(f"route add 10.1.0.0/24 via {nodes[0].ip}")
    with client.socket() as external, nodes[1].containers[0].socket() as server:
        server.bind(("10.1.0.2", 0))
        external.connect(server.getsockname())
        external.send(b"first")
        server.connect(server.recvfrom(10)[1])
        conversation.near, conversation.far = external, server
        wait_until(lambda: shares_of_stacks(nodes, conversation)[1] < 0.5, what="the entry host sends fast")
        entry.nft(
            "table ip marking { chain out { type filter hook forward priority 0; meta mark set 0x100; }; }"
        )
        assert shares_of_stacks(nodes, conversation)[1] >= 1, "a mark may select another route"


@pytest.mark.slow
def test_a_congestion_mark_of_the_underlay_reaches_the_container(lab: Lab) -> None:
    _, conversation = pair(lab)
    conversation.near.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, 2)
    conversation.far.setsockopt(socket.IPPROTO_IP, socket.IP_RECVTOS, 1)
    lab.switch.rules("ip ecn ect0 ip length 179 ip ecn set ce", "ip ecn ect0 ip length 180 ip ecn set ect1")
    for size, ecn in [(100, 2), (101, 3), (100, 2), (102, 1)] * 20:
        conversation.near.send(bytes(size))
        assert conversation.far.recvmsg(200, 64)[1][0][2] == bytes([ecn])


@pytest.mark.parametrize("hook", ["input", "output"])
def test_a_firewall_rule_cuts_a_peer_off(lab: Lab, hook: str) -> None:
    nodes, conversation = pair(lab)
    ends = (
        (conversation.near, conversation.far) if hook == "output" else (conversation.far, conversation.near)
    )
    peer = f"ip {'daddr' if hook == 'output' else 'saddr'} {nodes[1].ip}"
    nodes[0].host.nft(f"table ip admin {{ chain c {{ type filter hook {hook} priority 0; {peer} drop; }}; }}")
    wait_until(lambda: not conversation.arrives(*ends), what="the rule applies")
    assert not any(conversation.arrives(*ends) for _ in range(3))
    nodes[0].host.nft("delete table ip admin")
    wait_fast(nodes, conversation)


def require_esp(node: Node, peer: Node, direction: str, mode: str = "transport") -> None:
    ends = f"src {node.ip} dst {peer.ip}" if direction == "out" else f"src {peer.ip} dst {node.ip}"
    node.host.ip(f"xfrm policy add {ends} dir {direction} tmpl {ends} proto esp mode {mode}")


@also_over_ipv6
@pytest.mark.parametrize("direction", ["in", "out"])
def test_an_ipsec_policy_applies_without_a_daemon(lab: Lab, direction: str) -> None:
    """There are no keys, so nothing may pass."""
    nodes, conversation = pair(lab)
    ends = (
        (conversation.near, conversation.far) if direction == "out" else (conversation.far, conversation.near)
    )
    require_esp(*nodes, direction)
    wait_until(lambda: not conversation.arrives(*ends), what="the policy applies")
    assert not any(conversation.arrives(*ends) for _ in range(3))
    assert reconcile(*nodes) == "an IPsec policy may apply to the peer"
    assert not programs(nodes[0].host)


@pytest.mark.slow
def test_an_ipsec_policy_applies_to_the_next_packet_even_if_the_daemon_is_busy(lab: Lab) -> None:
    """The policy is added between two packets, so that no proof expires by itself meanwhile."""
    nodes, conversation = pair(lab)
    daemon = Living(nodes[0])
    lab.at_end(daemon.end)

    async def while_the_event_loop_is_blocked(xfrm: NetlinkSocket, direction: int) -> bool:
        ends = [conversation.far, conversation.near]
        conversation.talk()
        xfrm.request(NEW_POLICY, ACKNOWLEDGED, BLOCK_EVERYTHING.pack(socket.AF_INET, direction, 1))
        return conversation.arrives(*(ends[::-1] if direction else ends))

    with nodes[0].host.inside(lambda: NetlinkSocket(XFRM)) as xfrm:
        for direction in (0, 1):
            wait_fast(nodes, conversation)
            assert not daemon.run(while_the_event_loop_is_blocked(xfrm, direction))
            nodes[0].host.ip("xfrm policy flush")


@pytest.mark.slow
def test_a_daemon_follows_ipsec_policies_that_concern_the_tunnel(lab: Lab) -> None:
    nodes, conversation = pair(lab)
    host, peer = nodes[0].host, nodes[1]
    daemon = Living(nodes[0])
    lab.at_end(daemon.end)
    for other_traffic in (
        f"dst {peer.ip} proto udp dport 4789",
        f"dst {peer.ip} proto tcp",
        "dst 10.98.0.0/16",
    ):
        host.ip(f"xfrm policy add {other_traffic} dir out action block")
    wait_fast(nodes, conversation)
    host.ip(f"xfrm policy add dst 10.99.0.0/16 proto udp dport {PORT} dir out")
    wait_until(lambda: not programs(host), what="the daemon notices")
    assert min(shares_of_stacks(nodes[:1], conversation)) >= 1
    host.ip("xfrm policy flush")
    wait_fast(nodes, conversation)


@pytest.mark.parametrize("mode", ["transport", "tunnel"])
@pytest.mark.slow
def test_nothing_is_readable_between_hosts_with_esp(lab: Lab, mode: str) -> None:
    """Nor is an unencrypted packet accepted between encrypted ones, although no daemon knows the policies."""
    nodes, conversation = pair(lab)
    unencrypted = recorded_packet(nodes, conversation)
    for node in nodes:
        for spi, (source, destination) in enumerate((nodes, nodes[::-1]), 1000):
            state = f"xfrm state add src {source.ip} dst {destination.ip} proto esp spi {spi} mode {mode}"
            keys = ("aead", "rfc4106(gcm(aes))", "0x" + "5a" * 20, "128")
            if node.host.run("ip", *state.split(), *keys, check=False).returncode:
                pytest.skip(f"{probe.KERNEL_LACKS} ESP")
    for node, peer in (nodes, nodes[::-1]):
        for direction in ("in", "out"):
            require_esp(node, peer, direction, mode)
    wait_until(lambda: min(shares_of_stacks(nodes, conversation)) >= 1, what="the regular path")
    marker = secrets.token_bytes(16)
    with Wiretap(lab.switch, nodes[0].host.switch_port) as wire:
        conversation.talk(marker=marker)
    assert len(wire.frames) >= 40
    assert not wire.heard(marker)
    with nodes[0].host.socket(socket.AF_PACKET, socket.SOCK_RAW) as sender:
        for _ in range(5):
            sender.sendto(unencrypted, ("eth0", 0))
            conversation.talk()  # fails if anything else arrives


def test_what_the_firewall_admits_from_a_peer_opens_nothing_for_others(lab: Lab) -> None:
    """A third host repeats the peer's packets, with its own address."""
    nodes, conversation = pair(lab)
    third = lab.host()
    nodes[1].host.nft(
        "table ip admin { chain c { type filter hook input priority 0;"
        f" udp dport {PORT} ip saddr != {nodes[0].ip} drop; }}; }}"
    )
    recorded = recorded_packet(nodes, conversation)[FRAME:]
    with third.socket() as sender:
        sender.setsockopt(socket.SOL_SOCKET, 11, 1)  # SO_NO_CHECK, as in tunnel packets
        for _ in range(5):
            sender.sendto(recorded, (nodes[1].ip, PORT))
            conversation.talk()  # fails if anything else arrives


@pytest.mark.slow
def test_a_former_neighbour_loses_the_fast_path_immediately(lab: Lab) -> None:
    nodes, conversation = pair(lab)
    nodes[1].path.apply(Tables(nodes[1].id))
    before = seen_by_stacks(nodes[1:])[0]
    conversation.arrives(conversation.near, conversation.far, bytes(100))
    wait_until(lambda: seen_by_stacks(nodes[1:])[0] - before >= 20 * (100 + FRAME + 36))
    assert reconcile(nodes[1], nodes[0]) is None
    assert not programs(nodes[1].host)


@pytest.mark.slow
def test_packets_follow_a_route_to_another_uplink(lab: Lab) -> None:
    nodes, conversation = pair(lab)
    first, second = (node.host for node in nodes)
    first.ip(f"link add eth1 type veth peer name eth1 netns {second.name}")
    for node, peer in (nodes, nodes[::-1]):
        node.host.ip(f"address add 10.98.0.{node.number}/24 dev eth1", "link set eth1 up")
        node.host.ip(f"route add {peer.ip} via 10.98.0.{peer.number}")
    lab.partition([first], [second])
    for ends in ((conversation.near, conversation.far), (conversation.far, conversation.near)):
        wait_until(lambda ends=ends: conversation.arrives(*ends), what="the new route")  # type: ignore[misc]
    for node, peer in (nodes, nodes[::-1]):
        reconcile(node, peer)
        assert not programs(node.host)
    wait_fast(nodes, conversation)
    first.ip(f"route replace {nodes[1].ip} nexthop via 10.98.0.2 nexthop via 10.99.0.2")
    assert reconcile(*nodes) == "the route to the peer has several next hops"


@pytest.mark.slow
def test_a_smaller_path_mtu_is_learned_and_used(lab: Lab) -> None:
    nodes, conversation = pair(lab)
    near, far = (node.containers[0] for node in nodes)
    wait_fast(nodes, conversation, MTU - 28)
    route_between(lab, *nodes, NARROW)

    def learned_by_transfers() -> int | None:
        """The first ones may still take the former route, until its proof expires."""
        send_both_ways(near, far)
        return learned_mtu(near, 2)

    assert wait_until(learned_by_transfers) == NARROW - OVERHEAD
    wait_fast(nodes, conversation, NARROW - OVERHEAD - 28)


def test_routers_may_fragment_tunnel_packets_if_the_path_mtu_is_locked(lab: Lab) -> None:
    """The kernel then clears DF and ignores ICMP, so packets with DF would be lost for good."""
    nodes, conversation = pair(lab)
    route_between(lab, *nodes, 700)
    for node, peer in (nodes, nodes[::-1]):
        node.host.ip(f"route replace {peer.ip}/32 via 10.99.0.200 mtu lock {NARROW}")
        reconcile(node, peer)
    wait_until(lambda: min(shares_of_stacks(nodes, conversation, 1000)) >= 1, what="the regular path")


@pytest.mark.slow
def test_traffic_shaping_and_other_programs_see_all_packets(lab: Lab) -> None:
    nodes, conversation = pair(lab)
    host = nodes[0].host

    def tc(command: str) -> str:
        return host.run("tc", *command.split()).stdout

    def shaped() -> int:
        return int(re.findall(r"(\d+) pkt", tc("-s class show dev eth0"))[0])

    tc("qdisc add dev eth0 root handle 1: htb")
    tc("class add dev eth0 parent 1: classid 1:7 htb rate 1gbit quantum 1500")
    host.nft(
        "table ip shaping { chain out { type filter hook postrouting priority 0;"
        f" udp dport {PORT} meta priority set 0x10007; }}; }}"
    )
    nodes[0].path._configure()
    wait_fast(nodes, conversation)
    before = shaped()
    conversation.talk()
    assert shaped() - before >= ROUND_TRIPS

    with BpfObject() as other:
        other.load({})
        ingress, foreign = Direction.INGRESS, other.program("takes_source")
        host.inside(lambda: hook_order.attach_last(socket.if_nametoindex("eth0"), ingress, foreign))
    ours, theirs = programs(host, [ingress])
    reconcile(*nodes)
    assert programs(host, [ingress]) == [theirs, ours]

    tc("qdisc add dev eth0 ingress")
    tc("filter add dev eth0 parent ffff: u32 match ip protocol 253 0xff flowid 1:1")
    assert reconcile(*nodes) == "eth0 has tc ingress filters, which must see all packets"
    assert programs(host) == [theirs]


UPLINKS = {
    "bridge": ("link add uplink type bridge", "link set eth0 master uplink"),
    "macvlan": ("link add uplink link eth0 type macvlan",),
    "bond": ("link add uplink type bond mode active-backup", "link set eth0 down master uplink"),
    "vlan": ("link add uplink link eth0 type vlan id 7",),
    "vxlan": ("link add uplink type vxlan id 7 dstport 4789 group 239.1.1.7 dev eth0",),
}


@pytest.mark.parametrize("kind", UPLINKS)
@pytest.mark.slow
def test_kinds_of_uplinks(lab: Lab, kind: str) -> None:
    nodes = make_nodes(lab, 2)
    for node in nodes:
        if node.host.run("ip", *UPLINKS[kind][0].split(), check=False).returncode:
            pytest.skip(f"{probe.KERNEL_LACKS} {kind}")
        node.host.run("sysctl", "-qw", "net.ipv4.conf.eth0.arp_ignore=1")  # or it answers for a macvlan
        node.host.ip(
            *UPLINKS[kind][1:],
            "address flush dev eth0",
            f"address add 10.97.0.{node.number}/24 dev eth0",
            f"address add {node.ip}/24 dev uplink",
            "link set uplink up",
        )
    full_mesh(nodes)
    if kind == "vxlan":
        assert reconcile(*nodes) == "uplink is not a supported kind of uplink"
        nodes[0].container()
        assert nodes[1].container().pings("10.1.0.1")
    else:
        begin(lab, nodes)
    send_both_ways(*(node.containers[0] for node in nodes))


@pytest.mark.wireguard
@pytest.mark.skipif(not has_wireguard(), reason=f"{probe.KERNEL_LACKS} WireGuard")
@pytest.mark.slow
def test_through_wireguard(lab: Lab) -> None:
    nodes = make_encrypted(lab, 2)
    near, far = (node.containers[0] for node in nodes)
    conversation, marker = begin(lab, nodes), secrets.token_bytes(16)
    with Wiretap(lab.switch, nodes[0].host.switch_port) as wire:
        conversation.talk(marker=marker)
        wait_fast(nodes, conversation, MTU - 28)
        nodes[0].host.ip(f"link delete {nodes[0].device.name}")
        assert not conversation.arrives(conversation.near, conversation.far, marker)
    assert not wire.heard(marker)
    nodes[0].host.inside(nodes[0].device.start)
    nodes[0].host.inside(lambda: restore(nodes[0].path.describe()))
    assert near.pings("10.1.0.2")
    reconcile(*nodes)
    wait_fast(nodes, conversation)
    send_both_ways(near, far)
    speak_ipv6([near, far])
    assert near.pings("fd00::2")
    wait_fast(nodes, Conversation(lab, *nodes, prefix="fd00::"))


@also_over_ipv6
@pytest.mark.parametrize("offloads", ["on", "off"])
@pytest.mark.slow
def test_a_relay_and_a_container_that_routes(lab: Lab, offloads: str) -> None:
    """Large packets arrive over a relay, and a container passes them on: to a tunnel, and to a sleeve."""
    nodes = make_nodes(lab, 4)
    connect(nodes, [(1, 2), (2, 3), (3, 4)], sleeves=[(3, 4)])
    if offloads == "off":
        words = [word for feature in SEGMENTING for word in (feature, "off")]
        for node in nodes:
            node.host.run("ethtool", "-K", "eth0", "gro", "on", *words)
            lab.switch.run("ethtool", "-K", node.host.switch_port, *words)
    with Postman(nodes):
        begin(lab, nodes[:3])
        sender, router = nodes[0].containers[0], nodes[2].containers[0]

        def counted_alike() -> bool:
            """With GRO, a veth has a short queue, which overflows if its CPU is busy."""
            before = [node.path.traffic(nodes[2].id) for node in nodes[:2]]
            send_both_ways(sender, router, 3)
            sent, relayed = (node.path.traffic(nodes[2].id) for node in nodes[:2])
            expected = pytest.approx(sent.tx_packets - before[0].tx_packets, rel=0.02)
            assert relayed.relay_packets - before[1].relay_packets == expected
            return True

        wait_until(counted_alike, what="the relay counts what was sent")
        router.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
        for node in (nodes[1], nodes[3]):
            behind, address = node.container(), f"10.2.0.{node.number}"
            behind.ip(f"address add {address}/32 dev tulle0")
            router.ip(f"route add {address} via 10.1.0.{node.number}")
            sender.ip(f"route add {address} via 10.1.0.3")
            sender.run("sysctl", "-qw", "net.ipv4.conf.tulle0.accept_redirects=0")
            assert transfer(sender, behind, address, AMOUNT) == AMOUNT
    assert nodes[2].path.traffic(nodes[3].id).tx_bytes > AMOUNT


@pytest.mark.slow
def test_changing_between_the_paths_reorders_nothing(lab: Lab) -> None:
    """Each longer packet, and each after a change of the generation, takes the regular path."""
    nodes, conversation = pair(lab)
    nodes[1].host.run("ethtool", "-K", "eth0", "gro", "on")
    nodes[0].host.run("tc", "-batch", "-", text="qdisc add dev eth0 root tbf rate 20mbit burst 3kb limit 1mb")
    # Any CPU that sends a packet may empty that queue, and a veth keeps the order only on one CPU.
    cpu = min(os.sched_getaffinity(0))
    steering = f"/sys/class/net/{nodes[0].host.switch_port}/queues/rx-0/rps_cpus"
    cpu_mask = (1 << cpu).to_bytes(cpu // 8 + 1, "big").hex(",", 4)
    run(["ip", "netns", "exec", lab.switch.name, "tee", steering], text=cpu_mask)

    def bursts() -> None:
        os.sched_setaffinity(0, {cpu})
        for _ in range(20):
            for number in range(40):
                conversation.near.send(struct.pack("I", number) + bytes(number // 8 * 200))
                if number == 20:
                    nodes[1].path._configure()
            arrived = [struct.unpack_from("I", conversation.far.recv(2000))[0] for _ in range(40)]
            assert arrived == list(range(40))

    nodes[0].host.inside(bursts)


def test_a_new_daemon_replaces_the_programs_and_reset_removes_them(lab: Lab) -> None:
    nodes, conversation = pair(lab)
    host = nodes[0].host
    before = programs(host)
    nodes[0].path.close()
    wait_fast(nodes, conversation)
    nodes[0].reopen()
    assert len(programs(host)) == len(before) == 2
    assert not set(programs(host)) & set(before)
    wait_fast(nodes, conversation)
    daemon = Living(nodes[0], bypass=False)
    assert nodes[0].path.fast_path.obstacle(nodes[1].id) == "--no-bypass"
    daemon.end()
    assert not programs(host)
    nodes[0].reopen()
    nodes[0].path.close()
    assert programs(host)
    host.inside(lambda: asyncio.run(remove_device(BRIDGE)))
    assert not programs(host)
    assert "clsact" not in host.run("tc", "qdisc", "show", "dev", "eth0").stdout


@pytest.mark.parametrize("has_range", [True, False])
def test_both_paths_use_the_same_source_port(
    lab: Lab, monkeypatch: pytest.MonkeyPatch, has_range: bool
) -> None:
    """Up to version 0.9, the VXLAN device had no range of its own, and an upgrade keeps the device."""
    first, last = (49152, 49407) if has_range else (32768, 60999)
    if not has_range:
        monkeypatch.setattr(device, "SOURCE_PORTS", (0, 0))
    nodes, conversation = pair(lab)
    marker = os.urandom(16)
    with Wiretap(lab.switch, nodes[0].host.switch_port) as wiretap:
        conversation.talk(marker=marker)
        nodes[0].host.inside(tcx.detach_everywhere)
        wait_until(lambda: min(shares_of_stacks(nodes[:1], conversation)) >= 1, what="the regular path")
        conversation.talk(marker=marker)
    sent = [
        frame for frame in wiretap.frames if marker in frame and frame[26:30] == nodes[0].host.address.packed
    ]
    (source_port,) = {int.from_bytes(frame[34:36]) for frame in sent}
    assert first <= source_port <= last
