"""TCP between two containers of one host skips the bridge, and all that limits or counts it stays right."""

import json
import os
import re
import socket
import struct
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, contextmanager
from ipaddress import IPv4Address
from typing import NamedTuple

import pytest

from e2e.egress_lab import routed
from e2e.policy_lab import Place, port_of
from e2e.releases import released_host
from e2e.traffic_report import traffic
from lab import Container, Host, Lab, Mode, wait_until
from lab.container import PATIENCE
from lab.podman import NewPodmanHost, PodmanHost, missing
from lab.reach import BRIEF, RESET, SILENT, Echo, attempt, is_allowed
from lab.small_api_server import ApiServer, start_nodes
from testlib.local_bypass import (
    ROUND_TRIPS,
    Connection,
    OfProcess,
    connected,
    filter_bridges,
    takes_the_bridge,
    wait_for_bypass,
)
from tulle.networks.ipv6 import with_prefix

pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)

ETH_P_ALL, SYN, ACK = 3, 0x02, 0x10
STATEFUL = "meta l4proto != tcp accept; ct state invalid counter drop; ct state new,established counter;"
"""Like ufw. The counters show whether conntrack tracks anything."""


class Site(NamedTuple):
    """``db`` has ``address``, and allows ``web`` the ports 5432 and 5433."""

    host: Host
    place: Place
    web: Container
    db: Container
    address: IPv4Address

    def connect(self, ipv6: bool = False, source_port: int = 0) -> AbstractContextManager[Connection]:
        address = with_prefix(self.address) if ipv6 else self.address
        return connected(self.web, self.db, address, source_port=source_port)


def make_site(host: Host, shared: bool = False) -> Site:
    filter_bridges(host)
    place = Place([host], shared=shared)
    db, address = place.start(host, "db", "--allow", "web:5432", "--allow", "web:5433")
    web, _ = place.start(host, "web")
    with Echo(db, 5433):
        assert is_allowed(web, address, 5433)
    return Site(host, place, web, db, address)


@pytest.fixture(scope="module")
def host() -> Generator[Host]:
    with Lab(mode=Mode.ALWAYS_IPV6) as made:
        (only,) = made.cluster(1)
        only.ip("route add 0.0.0.0/0 dev eth0", "route add ::/0 dev eth0")  # a reject rule needs a route
        yield only


@pytest.fixture
def site(host: Host) -> Site:
    return make_site(host)


@contextmanager
def firewall(host: Host, rules: str) -> Iterator[None]:
    """The administrator's forward chain, which sees bridged packets."""
    host.nft(f"table inet admin {{ chain forward {{ type filter hook forward priority 0; {rules} }}; }}")
    try:
        yield
    finally:
        host.nft("delete table inet admin")


@pytest.fixture
def one_cpu() -> Iterator[None]:
    """Each CPU has its own flow cache. On one CPU, a new connection finds the flow of its predecessor."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(before)})
    yield
    os.sched_setaffinity(0, before)


def counters(host: Host) -> list[int]:
    """The packets at each counter of ``firewall``."""
    return list(map(int, re.findall(r"packets (\d+)", host.run("nft", "list table inet admin").stdout)))


@pytest.mark.parametrize("shared", [False, True], ids=["isolated", "shared"])
def test_tcp_skips_the_bridge(host: Host, shared: bool) -> None:
    site = make_site(host, shared)
    for ipv6 in (False, True):
        with site.connect(ipv6) as connection:
            wait_for_bypass(host, connection)
            connection.talk(20, size=60_000)


@pytest.mark.gate
@pytest.mark.usefixtures("one_cpu")
@pytest.mark.parametrize("ipv6", [False, True], ids=["IPv4", "IPv6"])
def test_a_firewall_rule_for_a_port_refuses_connections(site: Site, ipv6: bool) -> None:
    address = with_prefix(site.address) if ipv6 else site.address
    refusals = [
        ("tcp dport 5433 drop;", False, SILENT),
        ("tcp dport 5433 reject with tcp reset;", False, RESET),
        ("udp dport 5433 drop;", True, SILENT),
    ]
    with site.connect(ipv6) as busy, Echo(site.db, 5433):
        wait_for_bypass(site.host, busy)
        for rule, udp, outcome in refusals:
            assert is_allowed(site.web, address, 5433, udp)
            with firewall(site.host, rule):
                for _ in range(3):
                    busy.talk(3)
                    wait = BRIEF if outcome == SILENT else PATIENCE
                    assert attempt(site.web, address, 5433, udp, wait) == outcome, rule


def test_a_firewall_rule_for_a_pair_stops_open_connections(site: Site) -> None:
    with site.connect() as connection:
        wait_for_bypass(site.host, connection)
        connection.server.settimeout(1)

        def has_stopped() -> bool:
            assert site.web.run("ping", "-c1", "-W0.1", str(site.address), check=False).returncode
            try:
                connection.talk(1)
            except TimeoutError:
                return True
            return False

        with firewall(site.host, f"ip daddr {site.address} drop;"):
            wait_until(has_stopped, what="the connection stops")


@pytest.mark.gate
@pytest.mark.usefixtures("one_cpu")
def test_allow_rules_apply_to_a_busy_pair(site: Site) -> None:
    with site.connect() as busy, Echo(site.db, 22):
        wait_for_bypass(site.host, busy)
        for udp, outcome, wait in ((False, RESET, PATIENCE), (True, SILENT, BRIEF)):
            busy.talk(3)
            assert attempt(site.web, site.address, 22, udp, wait) == outcome


def mac_of(container: Container) -> bytes:
    return bytes.fromhex(
        container.run("cat", "/sys/class/net/tulle0/address").stdout.strip().replace(":", "")
    )


@contextmanager
def capture(container: Container) -> Iterator[socket.socket]:
    """What tcpdump uses."""
    with container.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire:
        wire.bind(("tulle0", ETH_P_ALL))
        wire.settimeout(BRIEF)
        yield wire


def captured(wire: socket.socket) -> bytes:
    frames = b""
    try:
        while True:
            frames += wire.recv(1 << 16)
    except TimeoutError:
        return frames


@pytest.mark.gate
@pytest.mark.usefixtures("one_cpu")
def test_forged_and_foreign_segments_are_dropped(site: Site) -> None:
    _, neighbour = site.place.start(site.host, "neighbour")
    foreigner, foreign = Place([site.host]).start(site.host, "foreigner")
    own = site.web.addresses()[0].ip
    db_mac, web_mac, foreign_mac = map(mac_of, (site.db, site.web, foreigner))

    def segment(mac: bytes, source: IPv4Address, flags: int, text: bytes, port: int = 5432) -> bytes:
        ip = struct.pack("!BxHxxxxBBxx4s4s", 0x45, 40 + len(text), 64, 6, source.packed, site.address.packed)
        header_sum = 0xFFFF - int.from_bytes(ip) % 0xFFFF
        tcp = struct.pack("!HH8xBB6x", 1, port, 0x50, flags)
        return db_mac + mac + b"\x08\x00" + ip[:10] + header_sum.to_bytes(2) + ip[12:] + tcp + text

    with site.connect() as busy, capture(site.web) as near, capture(foreigner) as far:
        wait_for_bypass(site.host, busy)
        with capture(site.db) as inside:
            for _ in range(3):
                busy.talk(1)
                near.send(segment(web_mac, own, ACK, b"honest"))
                near.send(segment(web_mac, neighbour, ACK, b"forbidden address"))
                near.send(segment(web_mac, own, SYN | 0x01, b"forbidden SYN with FIN", port=22))
                far.send(segment(foreign_mac, foreign, ACK, b"forbidden network"))
                far.send(segment(web_mac, own, ACK, b"forbidden MAC address"))
            frames = captured(inside)
    assert frames.count(b"honest") == 3
    assert b"forbidden" not in frames


def test_conntrack_sees_no_part_of_a_connection(site: Site) -> None:
    """Not even if a port is used again at once, or for the segments that renew a flow."""
    with firewall(site.host, STATEFUL):
        for ipv6 in (False, True):
            for _ in range(3):
                with site.connect(ipv6, source_port=4711) as connection:
                    wait_for_bypass(site.host, connection)
                    connection.client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    connection.client.close()
                    with pytest.raises(ConnectionResetError):
                        connection.server.recv(1)
        assert counters(site.host) == [0, 0]
    assert "port=5432" not in site.host.run("cat", "/proc/net/nf_conntrack").stdout


@pytest.mark.usefixtures("one_cpu")
def test_a_translated_connection_passes_the_host_in_both_directions(host: Host) -> None:
    """A container calls its neighbour's published port, while it also talks to that neighbour directly."""
    place = Place([host])
    web, db = (routed(host, name, *place.options) for name in ("web", "db"))
    address = db.addresses()[0].ip
    host.tulle("port", "add", *place.options, 7000, "db")
    with Echo(db, 7000):
        assert is_allowed(web, host.address, 7000)
    counted = "ct status dnat ct direction original counter; ct status dnat ct direction reply counter;"
    with connected(web, db, address) as direct, connected(web, db, host.address, 7000) as translated:
        wait_for_bypass(host, direct)
        with firewall(host, counted):
            for _ in range(ROUND_TRIPS):
                direct.talk(1)
                translated.talk(1)
            original, reply = counters(host)
    assert min(original, reply) >= ROUND_TRIPS


def sent_by(host: Host, veth: str) -> int:
    return json.loads(host.run("ip", "-j", "-s", "link", "show", veth).stdout)[0]["stats64"]["tx"]["packets"]


def passes_veth(site: Site, connection: Connection) -> bool:
    """Whether all segments for ``db`` leave through its host-side veth, and so pass its filters and qdisc."""
    veth = port_of(site.host, site.db)
    before = sent_by(site.host, veth)
    connection.talk()
    return sent_by(site.host, veth) - before >= ROUND_TRIPS


def test_a_rate_limit_on_the_host_side_veth_applies(lab: Lab) -> None:
    """As the CNI plugin ``bandwidth`` sets it; even if that happened while no daemon ran."""
    site = make_site(lab.cluster(1)[0])
    host, veth = site.host, port_of(site.host, site.db)
    limit = f"qdisc add dev {veth} root tbf rate 1gbit burst 100k latency 1s".split()
    with site.connect() as connection:
        wait_for_bypass(host, connection)
        could_skip = not passes_veth(site, connection)  # old kernels never skip the veth
        host.run("tc", *limit)
        wait_until(lambda: passes_veth(site, connection), what="the qdisc gets all segments")
        wait_for_bypass(host, connection)
        host.run("tc", "qdisc", "delete", "dev", veth, "root")
        wait_until(lambda: passes_veth(site, connection) != could_skip, what="the veth is skipped again")
        host.stop()
        host.run("tc", *limit)
        host.relaunch()
        assert passes_veth(site, connection)


def test_another_tool_s_filter_sees_all_segments(site: Site) -> None:
    veth = port_of(site.host, site.db)
    continue_always = "1,6 0 0 0"
    with site.connect() as connection:
        wait_for_bypass(site.host, connection)
        site.host.run(
            "tc", "filter", "add", "dev", veth, "egress", "prio", "1", "bpf", "bytecode", continue_always
        )
        wait_until(lambda: passes_veth(site, connection), 60, "the filter gets all segments")


def test_top_and_a_capture_in_the_container_see_all(site: Site) -> None:
    with site.connect() as connection:
        wait_for_bypass(site.host, connection)
        with capture(site.db) as wire:
            for _ in range(20):
                connection.client.send(b"marker")
                connection.server.recv(10)
            assert captured(wire).count(b"marker") >= 20

        def is_counted() -> bool:
            """The bridge gets only some segments a second, and each is below 1,100 bytes."""
            connection.talk(1000, size=1000)
            return any(
                min(partner["sent_bytes"], partner["received_bytes"]) > 100_000
                for container in traffic(site.host)[site.host.short]["containers"]
                for partner in container["partners"]
                if (container["container"], partner["container"]) == (site.web.reference, site.db.reference)
            )

        wait_until(is_counted, what="top has the traffic")


def test_a_connection_survives_each_change_of_the_daemon(lab: Lab) -> None:
    """Upgrade, restart, ``--no-bypass`` and downgrade, behind a firewall that drops invalid packets."""
    host = released_host(lab)
    host.launch()
    site = make_site(host)
    steps = [(True, ()), (True, ()), (True, ("--no-bypass",)), (True, ()), (False, ())]
    with firewall(host, STATEFUL), site.connect() as connection:
        wait_for_bypass(host, connection)
        for host.upgraded, flags in steps:
            host.stop()
            host.launch(*flags, wait=False)
            wait_until(lambda: connection.talk(20) or host._answers(), 120, "the daemon", interval=0.01)
            if not flags:
                wait_for_bypass(host, connection)
            else:
                assert takes_the_bridge(host, connection)
        assert counters(host) == [0, 0]


def test_without_dns_conntrack_sees_whole_connections(lab: Lab) -> None:
    """Then the firewall tracks bridged packets."""
    host = lab.host()
    host.launch("--no-dns")
    filter_bridges(host)
    web, db = host.container("web"), host.container("db")
    host.attach(web)
    with firewall(host, STATEFUL), connected(web, db, host.attach(db).ip) as connection:
        assert takes_the_bridge(host, connection)
        invalid, tracked = counters(host)
        assert invalid == 0 < tracked


@pytest.mark.mode(Mode.README)
def test_pods_of_one_node_pass_its_ip_stack(lab: Lab) -> None:
    with ApiServer(lab) as api:
        (node,) = start_nodes(lab, api, 1)
        (web, _), (db, address) = node.pod("web"), node.pod("db")
        with firewall(node, STATEFUL), connected(web, db, address) as connection:
            connection.talk()
            invalid, tracked = counters(node)
        assert invalid == 0
        assert tracked >= 2 * ROUND_TRIPS


@pytest.mark.skipif(bool(missing()), reason=missing())
@pytest.mark.parametrize("kind", [PodmanHost, NewPodmanHost], ids=["CNI", "netavark"])
def test_podman_s_containers_skip_the_bridge(lab: Lab, kind: type[PodmanHost]) -> None:
    host = lab.host(kind=kind)
    host.launch()
    ends = []
    for name, options in (("web", ("-p", "8080:80")), ("db", ())):
        host.start_container(name, "--network", "tulle", *options)
        ends.append(OfProcess(name, host.inspect(name)["State"]["Pid"]))
    (address,) = wait_until(lambda: host.knows("db"))
    with connected(*ends, address) as connection:
        wait_for_bypass(host, connection)
