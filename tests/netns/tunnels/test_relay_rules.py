"""The rules for kernel relays. Sockets play WireGuard, since not every kernel has it."""

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial

import pytest

from lab import Host, Lab, probe, receive_all
from lab.offloads import merge_datagrams, receive_timestamps
from lab.saved_firewall import assert_loads_at_boot
from netns.wireguard_messages import ANSWER, COOKIE, DATA, HANDSHAKE, SLEEVE, WIREGUARD
from tulle.datapath.relay_tables import RelayClient, RelayedPath, RelayTables
from tulle.host.firewall.ruleset import FirewallConfig, Wanted, whole_table
from tulle.host.firewall.tables import OwnTables
from tulle.host.nftables import nft
from tulle.host.sleeve.control_messages import UDP_GRO
from tulle.host.sleeve.udp import UdpSocket
from tulle.host.wireguard import fair_queue, relay
from tulle.host.wireguard.relay import RelayRules
from tulle.mesh.peername import PeerName

MESH_PORT, WIREGUARD_PORT, ALIAS_PORT = 6783, 6786, 900
pytestmark = [pytest.mark.wireguard, pytest.mark.parametrize("lab", ["4", "6"], indirect=True)]


class Cluster:
    """The slot and the peer ID of a host are its number. The relay does not know the ``outsider``."""

    def __init__(self, lab: Lab, sockets: ExitStack) -> None:
        self.relay, self.near, self.far, self.outsider = hosts = lab.make_hosts(4)
        self._sockets = sockets
        lab.cut(self.near, self.far)
        firewall = whole_table(FirewallConfig("tulle", wireguard="tulle-wg"), (), Wanted())
        for host in hosts:
            host.inside(partial(nft.apply_here, firewall))
        self.alias = str(self.relay.address), ALIAS_PORT
        self.tables = {
            self.relay: RelayTables(clients=frozenset(map(self.client, (self.near, self.far)))),
            self.near: self._path(self.near, self.far),
            self.far: self._path(self.far, self.near),
            self.outsider: self._path(self.near, self.far),
        }
        for host, tables in self.tables.items():
            use(host, tables)

    def client(self, host: Host) -> RelayClient:
        return RelayClient(PeerName(host.number), host.number, str(host.address), MESH_PORT, self.alias[0])

    def _path(self, host: Host, peer: Host) -> RelayTables:
        names = PeerName(peer.number), PeerName(self.relay.number)
        path = RelayedPath(*names, self.alias[0], MESH_PORT, ALIAS_PORT, host.number, peer.number)
        return RelayTables(paths=frozenset({path}))

    def bind(self, host: Host, port: int = WIREGUARD_PORT) -> socket.socket:
        family = socket.AF_INET if host.address.version == 4 else socket.AF_INET6
        bound = self._sockets.enter_context(host.socket(family))
        bound.bind((str(host.address), port))
        bound.settimeout(30)
        return bound


def take_over(host: Host) -> RelayRules:
    return host.inside(lambda: RelayRules(OwnTables(), MESH_PORT, lambda _: None))


def use(host: Host, tables: RelayTables) -> None:
    host.inside(partial(take_over(host).use, tables))


@pytest.fixture
def cluster(lab: Lab) -> Iterator[Cluster]:
    with ExitStack() as sockets:
        yield Cluster(lab, sockets)


def test_messages_pass_unchanged(cluster: Cluster) -> None:
    """One direction has real checksums. Over IPv6, a full-size message travels in fragments."""
    cluster.near.run("ethtool", "-K", "eth0", "tx", "off")
    cluster.far.run("ethtool", "-K", "eth0", "rx", "off")
    near, far = cluster.bind(cluster.near), cluster.bind(cluster.far)
    for sender, receiver in ((near, far), (far, near)):
        for message in (*WIREGUARD, DATA.ljust(1458, b"x")):
            sender.sendto(message, cluster.alias)
            received, source = receiver.recvfrom(2000)
            assert (received, source[:2]) == (message, cluster.alias)

    for port, messages in ((WIREGUARD_PORT, WIREGUARD), (MESH_PORT, SLEEVE)):
        of_relay = cluster.bind(cluster.relay, port)
        for message in messages:
            near.sendto(message, (cluster.alias[0], MESH_PORT))
            assert of_relay.recv(2000) == message


def test_a_relay_forwards_only_between_its_clients(cluster: Cluster) -> None:
    near, far, outsider = map(cluster.bind, (cluster.near, cluster.far, cluster.outsider))
    outsider.sendto(DATA + b"from another address", cluster.alias)
    with_slots = DATA[:2] + bytes([cluster.near.number, cluster.far.number]) + DATA[4:]
    cluster.bind(cluster.near, 7000).sendto(with_slots + b"from another port", (cluster.alias[0], MESH_PORT))
    near.sendto(DATA, cluster.alias)
    assert far.recv(2000) == DATA

    use(cluster.relay, RelayTables(clients=frozenset({cluster.client(cluster.near)})))
    for sender in (near, far):
        sender.sendto(DATA, cluster.alias)
    assert receive_all([near, far]) == [[], []]


def test_the_next_daemon_takes_over_and_needs_single_datagrams(cluster: Cluster) -> None:
    def take_over_and_clear(tables: RelayTables) -> None:
        with (
            closing(UdpSocket(MESH_PORT)) as sleeve,
            socket.socket(fileno=socket.dup(sleeve.fileno())) as raw,
        ):
            rules = RelayRules(OwnTables(), MESH_PORT, sleeve.set_gro)
            assert rules.tables == tables
            assert not raw.getsockopt(socket.IPPROTO_UDP, UDP_GRO)
            rules.use(RelayTables())
            assert raw.getsockopt(socket.IPPROTO_UDP, UDP_GRO)
        assert nft.table_names() == ["tulle"]

    for host in (cluster.relay, cluster.near):
        assert_loads_at_boot(host)
        host.inside(partial(take_over_and_clear, cluster.tables[host]))


def test_rejected_rules_are_reported(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel has the same error for a missing chain as for a missing module."""

    def reject_and_accept() -> None:
        rules = RelayRules(OwnTables(), MESH_PORT, lambda _: None)
        monkeypatch.setattr(relay, "DROP", {"jump": {"target": "missing"}})
        for tables in (rules.tables, RelayTables(), rules.tables):
            rules.use(tables)
            assert not asyncio.run(rules.differences(complete=True))
            (problem,) = rules.problems()
            assert "modprobe -a nft_dup_ipv4 nft_dup_ipv6" in str(problem)
        monkeypatch.setattr(relay, "REJECTION_LIFETIME", 0)
        assert not rules.problems()

        monkeypatch.undo()
        assert rules.problems()
        asyncio.run(rules.differences(complete=True))
        assert not rules.problems()
        assert relay.TABLE in nft.table_names()

    cluster.relay.inside(reject_and_accept)


def test_datagrams_need_no_checksum_over_ipv4(lab: Lab, cluster: Cluster) -> None:
    cluster.near.run("ethtool", "-K", "eth0", "tx", "off")
    lab.switch.rules(f"iifname {cluster.near.switch_port} ip protocol udp udp checksum set 0")
    near, far, of_relay = map(cluster.bind, (cluster.near, cluster.far, cluster.relay))
    for target, receiver in ((cluster.alias, far), ((cluster.alias[0], MESH_PORT), of_relay)):
        for message in WIREGUARD:
            near.sendto(message, target)
            assert receiver.recv(2000) == message


def test_a_handshake_that_gro_has_merged_with_data_reaches_wireguard(lab: Lab, cluster: Cluster) -> None:
    merge_datagrams(cluster.relay, lab.switch)
    cluster.bind(cluster.relay, MESH_PORT).setsockopt(socket.IPPROTO_UDP, UDP_GRO, 1)
    sender, wireguard = cluster.bind(cluster.near), cluster.bind(cluster.relay)
    for first in (DATA, HANDSHAKE, ANSWER, COOKIE):
        for message in (first, DATA):
            sender.sendto(message, (cluster.alias[0], MESH_PORT))
        assert {wireguard.recv(2000), wireguard.recv(2000)} == {first, DATA}


@pytest.mark.slow
@pytest.mark.parametrize("feature", ["rx-gro-list", "rx-udp-gro-forwarding"])
def test_bursts_pass_interfaces_that_merge_udp(lab: Lab, cluster: Cluster, feature: str) -> None:
    for host in (cluster.relay, cluster.far):
        merge_datagrams(host, lab.switch, feature)
    near, far = cluster.bind(cluster.near), cluster.bind(cluster.far)
    message = DATA.ljust(1400, b"x")
    for burst in (1, 20):
        for _ in range(burst):
            near.sendto(message, cluster.alias)
        assert [far.recv(2000) for _ in range(burst)] == [message] * burst


def test_a_relay_works_with_fq_and_receive_timestamps(cluster: Cluster) -> None:
    host = cluster.relay
    if host.run("tc", "qdisc", "replace", "dev", "eth0", "root", "fq", check=False).returncode:
        pytest.skip(f"{probe.KERNEL_LACKS} fq")
    rules = take_over(host)

    async def reconcile() -> None:
        for difference in await rules.differences(complete=True):
            await difference.restore()
        assert not await rules.differences(complete=True)

    near, far = cluster.bind(cluster.near), cluster.bind(cluster.far)
    with receive_timestamps(host):
        host.inside(lambda: asyncio.run(reconcile()))
        for message in WIREGUARD:
            near.sendto(message, cluster.alias)
            assert far.recv(2000) == message
    assert not host.inside(fair_queue.unprepared_links)

    host.inside(partial(rules.use, RelayTables()))
    host.inside(lambda: asyncio.run(reconcile()))
    assert host.inside(fair_queue.unprepared_links)
