"""Containers receive only their own network's frames, and cannot spoof addresses."""

import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address

import pytest

from lab import Container, Lab
from lab.wait import wait_until
from netns.vxlan_lab import BRIDGE, Node, Postman, connect, full_mesh, make_nodes, wait_forwarding
from tulle.host.bpf.layout import Counter
from tulle.networks.host_advertisements import AddressBlock
from tulle.networks.mac_address import SHARED, NetworkNumber, isolated_mac, shared_mac

pytestmark = pytest.mark.slow

SUBNET = IPv4Network("10.9.0.0/24")
SHOP, BLOG = NetworkNumber(7), NetworkNumber(0x1234)
EVERYBODY = b"\xff" * 6
GROUP = bytes.fromhex("01005e010203")
MARK = b"do not read this"
HEADERS = 34
"""Bytes of the headers of Ethernet and IPv4."""
_HEADER = struct.Struct("!BBHHHBBH4s4s")
IP, ARP, VLAN = 0x0800, 0x0806, 0x8100


@dataclass
class Member:
    """A container on a network of its own; frames go in and out by ``wire``."""

    container: Container
    port: str
    mac: bytes
    address: IPv4Address
    wire: socket.socket

    def send(self, to: bytes, payload: bytes, *, mac: bytes | None = None) -> None:
        self.wire.send(to + (mac or self.mac) + payload)

    def heard(self) -> list[bytes]:
        """Frames of others with our mark in them, since the last time."""
        found = []
        while True:
            try:
                frame, where = self.wire.recvfrom(2048)
            except BlockingIOError:
                return found
            if where[2] != socket.PACKET_OUTGOING and MARK in frame:
                found.append(frame)


def join(node: Node, number: int, network: NetworkNumber) -> Member:
    """A container as the daemon joins it: guarded before its port is up."""
    address = SUBNET[number]
    container = node.host.container(f"n{network:x}c{number}")
    port = f"te{network:04x}{number:08x}"
    mac = isolated_mac(network, address) if network else shared_mac(address.packed)
    node.host.ip(f"link add {port} type veth peer name eth0 address {mac} netns {container.name}")

    def protect() -> None:
        index = socket.if_nametoindex(port)
        node.path.container_maps.guard.protect(index, mac, SUBNET, [address])
        node.path.veth_programs.install(index)

    node.host.inside(protect)
    node.host.ip(f"link set {port} master {BRIDGE} up")
    container.run("sysctl", "-qw", "net.ipv6.conf.eth0.disable_ipv6=1")
    container.ip(f"address add {address}/24 dev eth0", "link set eth0 up")
    wait_forwarding(node.host, port, container, "eth0")
    wire = container.socket(socket.AF_PACKET, socket.SOCK_RAW)
    wire.bind(("eth0", 3))  # all protocols
    wire.setblocking(False)
    node.host.lab.at_end(wire.close)
    return Member(container, port, bytes.fromhex(mac.replace(":", "")), address, wire)


def give(nodes: Sequence[Node], *members: Member) -> None:
    """Tell all hosts that these have their addresses from tulle, as the daemons do."""
    bits = sum(1 << int(one.address) % 256 for one in members).to_bytes(32, "little")
    for node in nodes:
        node.path.container_maps.guard.set_owned(
            {int(SUBNET.network_address): AddressBlock(bits, SUBNET.prefixlen)}
        )


def packet(source: IPv4Address, target: IPv4Address) -> bytes:
    """An IPv4 packet of an unknown protocol, with its EtherType. Bridges check its sum."""
    fields = [0x45, 0, 20 + len(MARK), 0, 0, 9, 253, 0, source.packed, target.packed]
    words = struct.unpack("!10H", _HEADER.pack(*fields))
    total = sum(words)
    fields[7] = ~((total & 0xFFFF) + (total >> 16)) & 0xFFFF
    return struct.pack("!H", IP) + _HEADER.pack(*fields) + MARK.ljust(32, b".")


def arp(mac: bytes, source: IPv4Address, kind: int = 2) -> bytes:
    """Says that ``source`` is at ``mac``. ``kind`` is 1 for a request, 2 for an answer."""
    head = struct.pack("!HHHBBH", ARP, 1, IP, 6, 4, kind)
    return head + mac + source.packed + EVERYBODY + source.packed + MARK.ljust(32, b".")


@contextmanager
def members(lab: Lab, *, sleeves: Sequence[tuple[int, int]] = ()) -> Iterator[list[list[Member]]]:
    """Three hosts in a row with two containers each: of ``SHOP``, then of ``BLOG``, with equal addresses."""
    nodes = make_nodes(lab, 3)
    connect(nodes, [(1, 2), (2, 3)], sleeves=sleeves)
    with ExitStack() as ends:
        if sleeves:
            ends.enter_context(Postman(nodes))
        yield [[join(node, node.number, network) for node in nodes] for network in (SHOP, BLOG)]


def everything(sender: Member, others: Sequence[Member]) -> None:
    """What a container with raw sockets can try: to all, to groups, to each, in any name."""
    names = [sender.mac, *(one.mac for one in others), bytes.fromhex("020000000042")]
    for to in (EVERYBODY, GROUP, bytes.fromhex("020000000043"), *(one.mac for one in others)):
        for mac in names:
            for address in (sender.address, others[0].address, IPv4Address("192.0.2.1")):
                plain = packet(address, others[0].address)
                tag = struct.pack("!HH", VLAN, 0)
                for payload in (
                    plain,
                    tag + plain,
                    tag + tag + plain,
                    arp(mac, address),
                    tag + tag + arp(mac, address),
                ):
                    sender.send(to, payload, mac=mac)


def check_apart(shop: Sequence[Member], blog: Sequence[Member]) -> None:
    """Each container receives only its own network's frames, whatever is sent."""
    for own, others in ((shop, blog), (blog, shop)):
        for member in others:
            member.heard()
        for sender in own:
            everything(sender, others)
        for member in own:  # what they hear last is what was sent last: the rest has arrived too
            wait_until(lambda: hears_all(member, own), what="a network hears its own broadcasts")  # noqa: B023
        late = {broadcast(member)[:HEADERS] for member in others}  # of the round before, in their own network
        heard = [frame for member in others for frame in member.heard()]
        assert not [frame for frame in heard if frame[:HEADERS] not in late]


def broadcast(sender: Member) -> bytes:
    """A frame to everybody on the sender's network; nothing else has this target address."""
    return EVERYBODY + sender.mac + packet(sender.address, SUBNET.broadcast_address)


def hears_all(member: Member, own: Sequence[Member]) -> bool:
    """Whether broadcasts of the others on its network come, and in their names only."""
    expected = {one.mac for one in own if one is not member}
    member.heard()
    for sender in own:
        sender.wire.send(broadcast(sender))
    heard: set[bytes] = set()
    wait_until(lambda: heard.update(frame[6:12] for frame in member.heard()) or heard >= expected, 1)
    return heard == expected


def test_two_hosts_share_an_isolated_network(lab: Lab) -> None:
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    here, there = (join(node, node.number, SHOP) for node in nodes)
    assert here.container.pings(str(there.address))


def test_networks_with_equal_addresses_are_isolated_over_tunnels_and_relays(lab: Lab) -> None:
    with members(lab) as (shop, blog):
        for group in (shop, blog):
            assert group[0].container.pings(str(group[2].address))
            assert group[0].container.pings(str(group[1].address))
        check_apart(shop, blog)


def test_networks_with_equal_addresses_are_isolated_over_the_sleeve(lab: Lab) -> None:
    with members(lab, sleeves=[(2, 3)]) as (shop, blog):
        check_apart(shop, blog)


@pytest.mark.gate
def test_networks_on_one_host_stay_isolated_without_a_daemon_and_after_a_restart(lab: Lab) -> None:
    (node,) = make_nodes(lab, 1)
    shop, blog, shared = ([join(node, number, one) for number in (1, 2)] for one in (SHOP, BLOG, SHARED))
    check_apart(shop, blog)
    node.path.close()
    check_apart(shop, blog)
    node.reopen()
    check_apart(shop, blog)
    check_apart(shop, shared)
    assert node.path.counters()[Counter.DROP_FORGED]


@pytest.mark.gate
def test_no_container_can_take_an_address_of_the_same_network(lab: Lab) -> None:
    """By ARP or by using it, from any host; but all may use one that the operator has released for them."""
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    for network in (SHOP, SHARED):
        victim, client = join(nodes[0], 1, network), join(nodes[1], 2, network)
        thieves = [join(nodes[0], 3, network), join(nodes[1], 4, network)]
        if network is SHARED:
            give(nodes, victim, client, *thieves)
        for thief in thieves:
            for to in (EVERYBODY, client.mac):
                thief.send(to, arp(thief.mac, victim.address))
                thief.send(to, arp(victim.mac, victim.address))
                thief.send(to, packet(victim.address, client.address))
                thief.send(to, packet(thief.address, client.address), mac=victim.mac)
            assert received(client, thief, packet(thief.address, client.address)) == [thief.mac]
        assert client.container.pings(str(victim.address))
        free = arp(thieves[0].mac, SUBNET[99])
        if network is SHOP:
            thieves[0].send(client.mac, free)
            assert received(client, thieves[0], packet(thieves[0].address, client.address)) == [
                thieves[0].mac
            ]
            nodes[0].path.container_maps.guard.share({SHOP: [SUBNET[99]]})
        assert received(client, thieves[0], free) == [thieves[0].mac]


def test_a_host_learns_no_addresses_of_isolated_networks_from_others(lab: Lab) -> None:
    """Another network can have the same subnet, and a container here the same address."""
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    stranger, listener = join(nodes[1], 1, BLOG), join(nodes[0], 2, BLOG)
    own = "76:6e:00:07:00:01"
    nodes[0].host.ip(f"neigh add {stranger.address} lladdr {own} nud stale dev {BRIDGE}")
    stranger.send(EVERYBODY, arp(stranger.mac, stranger.address, kind=1))
    wait_until(listener.heard)
    assert own in nodes[0].host.run("ip", "neigh", "show", str(stranger.address)).stdout


def test_no_container_can_pose_as_the_gateway_or_dns_server(lab: Lab) -> None:
    (node,) = make_nodes(lab, 1)
    host = IPv4Address("172.30.0.53")
    node.path.set_resolver(host)
    for network in (SHOP, SHARED):
        client, thief = join(node, 1, network), join(node, 2, network)
        thief.send(client.mac, arp(thief.mac, host))
        thief.send(client.mac, packet(host, client.address))
        own = packet(thief.address, client.address)
        assert received(client, thief, own) == [thief.mac]


def received(client: Member, sender: Member, last: bytes) -> list[bytes]:
    """Send this, and see whose frames have come since the last time: it comes last."""
    sender.send(client.mac, last)
    found: list[bytes] = []
    wait_until(lambda: found.extend(client.heard()) or any(last[:30] in frame for frame in found))
    return [frame[6:12] for frame in found]


def test_containers_on_the_shared_network_route_and_add_addresses(lab: Lab) -> None:
    """What has worked in every version: only what belongs to another container is refused."""
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    client, router, other = join(nodes[1], 2, SHARED), join(nodes[0], 1, SHARED), join(nodes[0], 3, SHARED)
    give(nodes, client, router, other)
    elsewhere = AddressBlock((1 << 7).to_bytes(32, "little"), 24)
    for node in nodes:
        node.path.container_maps.guard.set_owned({int(IPv4Address("10.8.0.0")): elsewhere})
    for source in ("192.0.2.1", "10.8.0.7", "10.9.0.99"):
        own = packet(IPv4Address(source), client.address)
        assert received(client, router, own) == [router.mac], source
    floating = packet(other.address, SUBNET[99])  # as a load balancer passes it on
    assert received(client, router, floating) == [router.mac]
    nested = bytes.fromhex("020000000077")
    router.send(client.mac, packet(SUBNET[98], client.address), mac=nested)
    assert received(client, router, packet(router.address, client.address)) == [nested, router.mac]


def test_ipv6_addresses_made_from_mac_addresses_belong_to_their_containers(lab: Lab) -> None:
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    for network in (SHOP, SHARED):
        victim, client = join(nodes[0], 1, network), join(nodes[1], 2, network)
        for thief in (join(nodes[0], 3, network), join(nodes[1], 4, network)):
            thief.send(client.mac, advert(on_link(thief), on_link(victim)))
            thief.send(client.mac, advert(on_link(victim), on_link(victim)))
            thief.send(client.mac, advert(bytes(16), on_link(victim), kind=135))
            own = advert(on_link(thief), on_link(thief))
            assert received(client, thief, own) == [thief.mac]
            assert received(client, thief, own) == [thief.mac]


def test_an_ipv6_address_stays_with_its_user_until_it_stops_responding(lab: Lab) -> None:
    """Users choose these addresses themselves; so a thief has the same right to one, if it is free."""
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    for network in (SHOP, SHARED):
        victim, client = join(nodes[0], 1, network), join(nodes[1], 2, network)
        use_ipv6(victim, "fd00:7::1")
        use_ipv6(client, "fd00:7::2")
        assert client.container.pings("fd00:7::1")
        for thief in (join(nodes[0], 3, network), join(nodes[1], 4, network)):
            use_ipv6(thief, "fd00:7::1", "nodad")  # and tell all others so
            assert client.container.pings("fd00:7::1")
            assert neighbour(client, "fd00:7::1") == victim.mac
            client.container.ip("neighbour flush dev eth0")
            assert client.container.pings("fd00:7::1")
            assert neighbour(client, "fd00:7::1") == victim.mac
            thief.container.ip("address delete fd00:7::1/64 dev eth0")
        victim.container.ip("address delete fd00:7::1/64 dev eth0")
        use_ipv6(thief, "fd00:7::1", "nodad")
        client.container.ip("neighbour flush dev eth0")
        assert client.container.pings("fd00:7::1")
        assert neighbour(client, "fd00:7::1") == thief.mac


def test_the_ipv6_address_belongs_to_the_owner_of_the_ipv4_address(lab: Lab) -> None:
    """To use it, and to answer for it, whatever the thief does first."""
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    for network in (SHOP, SHARED):
        victim, client = join(nodes[0], 1, network), join(nodes[1], 2, network)
        thieves = join(nodes[0], 3, network), join(nodes[1], 4, network)
        if network is SHARED:
            give(nodes, victim, client, *thieves)
        target, own_address = ipv6(victim), ipv6(client)
        for thief in thieves:
            for frame in (
                advert(on_link(thief), target),
                advert(target, target),
                advert(target, ipv6(thief)),
                advert(bytes(16), target, kind=135),
                advert(target, own_address, kind=135),
                packet6(target, own_address),
                packet6(target, own_address, protocol=17),
                packet6(ipv6(IPv4Address("0.0.0.83")), own_address),  # the host's DNS server
                struct.pack("!HH", VLAN, 0) + packet6(target, own_address),  # a priority, and no VLAN
                struct.pack("!HH", VLAN, 0) + advert(target, target),
            ):
                for to in (client.mac, EVERYBODY):
                    thief.send(to, frame)
            for own in (advert(on_link(thief), ipv6(thief)), packet6(ipv6(thief), own_address, protocol=17)):
                assert received(client, thief, own) == [thief.mac]
        for member in (victim, client, *thieves):
            use_ipv6(member, f"fd74:756c:6c65::{member.address}", "nodad")
        use_ipv6(thieves[0], f"fd74:756c:6c65::{victim.address}", "nodad")
        assert client.container.pings(f"fd74:756c:6c65::{victim.address}")
        assert neighbour(client, str(IPv6Address(target))) == victim.mac


def test_a_known_flow_carries_no_ipv6_address_of_another(lab: Lab) -> None:
    """Frames that skip the bridge are only compared with the last address that was allowed."""
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    victim, thief, client = join(nodes[0], 1, SHARED), join(nodes[0], 2, SHARED), join(nodes[1], 3, SHARED)
    give(nodes, victim, thief, client)
    for member in (thief, client):
        use_ipv6(member, f"fd74:756c:6c65::{member.address}", "nodad")
    assert thief.container.pings(f"fd74:756c:6c65::{client.address}", count=5)
    own = packet6(ipv6(thief), ipv6(client), protocol=17)
    forged = packet6(ipv6(victim), ipv6(client), protocol=17)
    client.heard()
    for _ in range(5):
        thief.send(client.mac, own)
        thief.send(client.mac, forged)
    heard: list[bytes] = []
    wait_until(lambda: heard.extend(client.heard()) or len(heard) >= 5)
    assert {frame[22:38] for frame in heard} == {ipv6(thief)}


def ipv6(owner: Member | IPv4Address) -> bytes:
    """The address that tulle gives a container beside its IPv4 address."""
    address = owner if isinstance(owner, IPv4Address) else owner.address
    return IPv6Address(f"fd74:756c:6c65::{address}").packed


def packet6(source: bytes, target: bytes, protocol: int = 253) -> bytes:
    """An IPv6 packet, with its EtherType."""
    return struct.pack("!HIHBB", 0x86DD, 6 << 28, 32, protocol, 9) + source + target + MARK.ljust(32, b".")


def use_ipv6(member: Member, address: str, how: str = "") -> None:
    for setting in ("disable_ipv6=0", "ndisc_notify=1"):
        member.container.run("sysctl", "-qw", f"net.ipv6.conf.eth0.{setting}")
    member.container.ip(f"address add {address}/64 dev eth0 {how}")


def neighbour(member: Member, address: str) -> bytes:
    """Where a container believes that an address is."""
    found = member.container.run("ip", "neighbour", "show", address).stdout
    return bytes.fromhex(found.partition("lladdr ")[2].split(" ")[0].replace(":", ""))


def on_link(member: Member) -> bytes:
    """The address that the kernel gives an interface with this MAC address."""
    mac = member.mac
    return bytes.fromhex("fe80") + bytes(6) + bytes([mac[0] ^ 2]) + mac[1:3] + b"\xff\xfe" + mac[3:]


def advert(source: bytes, target: bytes, kind: int = 136) -> bytes:
    """A neighbour advertisement: ``target`` is here."""
    body = struct.pack("!BBHI", kind, 0, 0, 0x60000000) + target + MARK
    everybody = bytes.fromhex("ff02") + bytes(13) + b"\x01"
    return struct.pack("!HIHBB", 0x86DD, 6 << 28, len(body), 58, 255) + source + everybody + body


def test_a_router_container_may_forward_foreign_source_addresses(lab: Lab) -> None:
    nodes = make_nodes(lab, 2)
    full_mesh(nodes)
    router, client = join(nodes[0], 1, SHOP), join(nodes[1], 2, SHOP)
    from_elsewhere = packet(IPv4Address("192.0.2.1"), client.address)
    wait_until(lambda: router.send(client.mac, from_elsewhere) or client.heard(), interval=0.5)
