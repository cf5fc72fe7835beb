"""A container's interface on docker_gwbridge carries only the replies of its ``ports``."""

import errno
import socket
import struct
from collections.abc import Iterator
from ipaddress import IPv4Address, ip_network

import pytest
from port_containers import wait_served
from released_engines import ReleasedEngineHost

from e2e.releases import unpack_release
from lab import Lab, Namespace, wait_until
from lab.engines import Engine, joined_engines
from lab.reachability import UDP, Observer, Probe, ProcessNamespace, Target, addresses_of
from lab.saved_firewall import assert_loads_at_boot
from testlib.boxes import Box, exchange, start
from tulle.runtimes.docker.plugin.containers.port_redirects import SETUP_TIMEOUT

PORTS = "-p", "80", "-p", "81/udp", "-p", "91"
ETH_P_ALL, ETH_P_IP, ETH_P_ARP = 3, 0x800, 0x806
NETLINK_NETFILTER = 12
CONNTRACK_FLUSH = struct.pack("=IHHII4x", 20, 0x0102, 5, 1, 0)
"""IPCTNL_MSG_CT_DELETE without a tuple, with a request for an acknowledgement."""


def namespace_of(box: Box) -> Namespace:
    return ProcessNamespace(box.name, box.engine.pid(box.name))


def hidden_address(box: Box) -> IPv4Address:
    own = (address.ip for address in addresses_of(namespace_of(box)) if not address.is_group)
    _, gwbridge = box.engine.api("GET", "/networks/docker_gwbridge")
    subnet = ip_network(gwbridge["IPAM"]["Config"][0]["Subnet"])
    return next(ip for ip in own if ip in subnet)


def leaves_through_gwbridge(box: Box, machine: Namespace, address: IPv4Address) -> bool:
    with Observer([machine]) as observer:
        observer.listen(machine, 7000)
        return bool(
            observer.probe(namespace_of(box), [Probe(Target(address, UDP, 7000), hidden_address(box))])
        )


@pytest.fixture(scope="module")
def engine() -> Iterator[Engine]:
    with Lab() as lab:
        yield joined_engines(lab, 1)[0]


@pytest.mark.gate
def test_forged_frames_do_not_reach_the_bridge(engine: Engine) -> None:
    """Docker gives containers raw sockets. With a neighbour's addresses, one would get its clients."""
    box = start(engine, "tulle", *PORTS)
    assert_loads_at_boot(engine.host)
    own, other = hidden_address(box).packed, IPv4Address("172.16.212.99").packed
    other_mac = bytes.fromhex("020000000099")
    with (
        engine.host.socket(socket.AF_PACKET, socket.SOCK_RAW) as bridge,
        namespace_of(box).socket(socket.AF_PACKET, socket.SOCK_RAW) as sender,
    ):
        bridge.bind(("docker_gwbridge", ETH_P_ALL))
        sender.bind(("eth1", 0))
        bridge_mac, mac = bridge.getsockname()[4], sender.getsockname()[4]

        def arp(source_mac: bytes, address: bytes) -> bytes:
            header = struct.pack("!6s6sHHHBBH", bridge_mac, source_mac, ETH_P_ARP, 1, ETH_P_IP, 6, 4, 2)
            return header + source_mac + address + bridge_mac + other

        def ip(destination_mac: bytes, source: bytes) -> bytes:
            header = struct.pack("!BxH4xBB2x4s4s", 0x45, 28, 64, 253, source, other)
            checksum = 0xFFFF - sum(struct.unpack("!10H", header)) % 0xFFFF
            header = header[:10] + checksum.to_bytes(2, "big") + header[12:]
            return destination_mac + mac + ETH_P_IP.to_bytes(2, "big") + header + bytes(8)

        forged = arp(other_mac, own), arp(mac, other), ip(bridge_mac, other), ip(b"\xff" * 6, own)
        for frame in (*forged, genuine := arp(mac, own)):
            sender.send(frame)
        received = set(iter(lambda: bridge.recv(100), genuine))
    assert received.isdisjoint(forged)


def test_a_local_client_hears_its_server_after_a_conntrack_flush(engine: Engine) -> None:
    engine.docker("network", "create", "-d", "tulle", "flushed")
    box = start(engine, "flushed", "-p", "127.0.0.1::80")
    with box.inside(socket.socket) as listener, engine.host.socket(kind=socket.SOCK_STREAM) as client:
        listener.bind(("", 80))
        listener.listen()
        client.settimeout(20)
        client.connect(("127.0.0.1", box.published(80)))
        with listener.accept()[0] as server:
            with engine.host.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as kernel:
                kernel.send(CONNTRACK_FLUSH)
                assert kernel.recv(4096)[16:20] == bytes(4)
            server.send(b"news")
            assert client.recv(10) == b"news"


def test_a_swarm_overlay_keeps_its_egress(engine: Engine) -> None:
    machine = engine.host.lab.host()
    engine.docker("swarm", "init", "--advertise-addr", engine.host.address)
    engine.docker("network", "create", "-d", "overlay", "--attachable", "swarm")
    engine.docker("network", "create", "-d", "tulle", "shop")
    box = start(engine, "shop", *PORTS)
    wait_served(box, machine)
    assert not leaves_through_gwbridge(box, machine, machine.address)
    engine.docker("network", "connect", "swarm", "shop")
    wait_until(lambda: leaves_through_gwbridge(box, machine, machine.address))
    engine.docker("network", "disconnect", "swarm", "shop")
    wait_until(lambda: not leaves_through_gwbridge(box, machine, machine.address))
    wait_served(box, machine)

    engine.run("swarm", options=["--network", "swarm"])
    assert "1 packets received" in engine.inside("swarm", "ping", "-c1", "-W20", machine.address)


@pytest.mark.parametrize(
    "commands", [("connect swarm", "disconnect tulle"), ("disconnect tulle", "connect swarm")]
)
def test_a_container_moves_to_a_swarm_overlay_and_back(lab: Lab, commands: tuple[str, ...]) -> None:
    """In the first order, Docker keeps the interface. In the second, a new one gets the same address."""
    (engine,), machine = joined_engines(lab, 1), lab.host()
    engine.docker("swarm", "init", "--advertise-addr", engine.host.address)
    engine.docker("network", "create", "-d", "overlay", "--attachable", "swarm")
    engine.run("resident", options=["--network", "swarm"])
    box = start(engine, "tulle", *PORTS)
    wait_served(box, machine)
    for command in commands:
        engine.docker("network", *command.split(), box.name)
    wait_until(lambda: box.sees(machine, 81, socket.SOCK_DGRAM), what="its ports work")
    assert str(hidden_address(box)) in box.visible_addresses()
    wait_until(lambda: exchange(box, (str(machine.address), 7000), machine, ("", 7000)), what="it has egress")

    engine.docker("network", "connect", "tulle", box.name)
    engine.docker("network", "disconnect", "swarm", box.name)
    wait_served(box, machine)
    wait_until(lambda: not leaves_through_gwbridge(box, machine, machine.address))


def test_a_container_on_a_swarm_overlay_reconnects_immediately(lab: Lab) -> None:
    """Docker keeps the interface on docker_gwbridge, and so adds no new default route."""
    (engine,), machine = joined_engines(lab, 1), lab.host()
    engine.docker("swarm", "init", "--advertise-addr", engine.host.address)
    engine.docker("network", "create", "-d", "overlay", "--attachable", "swarm")
    box = start(engine, "tulle", *PORTS)
    engine.docker("network", "connect", "swarm", box.name)
    for action in ("disconnect", "connect"):
        assert engine.api("POST", f"/networks/tulle/{action}", {"Container": box.name})[0] == 200
    wait_until(box.default_interfaces, SETUP_TIMEOUT / 4, "it has a default route")
    wait_served(box, machine)


def test_an_upgrade_and_a_downgrade_keep_the_guard_and_the_ports(lab: Lab) -> None:
    engine, machine = Engine(lab, kind=ReleasedEngineHost), lab.host()
    host = engine.host
    assert isinstance(host, ReleasedEngineHost)
    unpack_release(host)
    engine.start()
    host.launch()
    engine.wait_network()
    box = start(engine, "tulle", *PORTS)
    hermit = host.container("hermit")
    address = host.attach(hermit).ip
    to_host = [Probe(Target(host.address, UDP, 7000), address)]

    def attached_reaches_host() -> bool:
        with Observer([host]) as observer:
            observer.listen(host, 7000)
            return bool(observer.probe(hermit, to_host))

    wait_served(box, machine)
    for upgraded in (True, False):
        host.stop()
        host.upgraded = upgraded
        host.relaunch()
        assert not leaves_through_gwbridge(box, machine, machine.address)
        assert not attached_reaches_host()
        wait_until(lambda: "other containers" in namespace_of(box).run("nft", "list", "ruleset").stdout)
        wait_served(box, machine)


def test_ipv6_on_the_bridge_serves_ports_and_attracts_no_connections(lab: Lab) -> None:
    """Docker then gives containers an IPv6 default route through the guarded interface."""
    lab.families = "46"
    (engine,), machine = joined_engines(lab, 1), lab.host()
    host_address, machine_address = (str(host.addresses[1]) for host in (engine.host, machine))
    engine.host.ip(f"route add default via {machine_address}")
    name = "com.docker.network.bridge.name=docker_gwbridge"
    engine.docker("network", "create", "--ipv6", "--subnet", "fd77::/64", "-o", name, "docker_gwbridge")
    engine.docker("network", "create", "-d", "tulle", "--ipv6", "dual")
    dual, single = (start(engine, network, "-p", "51820/udp", "-p", "80") for network in ("dual", "tulle"))

    def ipv6_socket(place: Box | Namespace, kind: int = socket.SOCK_STREAM) -> socket.socket:
        made = place.inside(lambda: socket.socket(socket.AF_INET6, kind))
        made.settimeout(2)
        return made

    def connects(client: Box | Namespace, address: str, port: int) -> int:
        with ipv6_socket(client) as connection:
            return connection.connect_ex((address, port))

    def is_served(box: Box) -> bool:
        with ipv6_socket(box) as server:
            server.bind(("::", 80))
            server.listen()
            assert connects(machine, host_address, box.published(80)) == 0
        with ipv6_socket(box, socket.SOCK_DGRAM) as server, ipv6_socket(machine, socket.SOCK_DGRAM) as client:
            server.bind(("::", 51820))
            client.connect((host_address, box.published(51820, socket.SOCK_DGRAM)))
            client.send(b"request")
            server.sendto(b"reply", server.recvfrom(10)[1])
            return client.recv(10) == b"reply"

    with ipv6_socket(machine) as outside:
        outside.bind(("::", 7000))
        outside.listen()
        for has_visited_a_bridge in (False, True):
            for box, outcome in ((dual, 0), (single, errno.ENETUNREACH)):
                if has_visited_a_bridge:
                    engine.docker("network", "connect", "bridge", box.name)
                    engine.docker("network", "disconnect", "bridge", box.name)
                wait_until(lambda box=box, outcome=outcome: connects(box, machine_address, 7000) == outcome)
                assert is_served(box)
