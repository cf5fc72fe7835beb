"""``host connect`` and ``host forget`` in an encrypted cluster, where h1 and h2 share two underlays."""

from random import Random

import pytest

from sim.mesh.cluster import PORT, MeshHost
from tulle.mesh.mesh import Mesh, MeshConfig
from tulle.mesh.mesh_events import AddressBookChanged, HostAddresses, KnownPeersChanged, LinkId
from tulle.mesh.peername import PeerName
from tulle.mesh.wire_protocol.weave.session import WeaveSession
from tulle.sim.connection_ends import Address, Host
from tulle.sim.network import Network
from tulle.sim.paths import Quality

PUBLIC = {1: "198.51.100.1", 2: "198.51.100.2", 3: "203.0.113.3"}
PRIVATE = {1: "10.0.0.1", 2: "10.0.0.2"}


def source_ip(host: Host, remote: Address) -> str:
    return host.addresses[-1 if remote[0] in PRIVATE.values() else 0]


class KeyedSession(WeaveSession):
    peer_key = b"key"


class MultihomedHost(MeshHost):
    def accept(self, connection: int, remote: Address) -> bool:
        here = source_ip(self, remote), PORT
        return self.run(lambda: self.mesh.accepted(LinkId(connection), remote, here, self.network.clock.now))


class TwoNetworks(Network):
    def dial(self, host: Host, target: Address) -> None:
        self._send_syn(host, source_ip(host, target), target, 0)

    def withdraw(self, ip: str) -> None:
        """Pending dials from this address still time out."""
        for other in {*self._hosts, *(f"198.51.100.{number}" for number in range(50))}:
            self.block(ip, other)

    def block(self, one: str, other: str) -> None:
        self.paths.block(one, other)
        self.paths.block(other, one)


class ThreeHosts:
    """Each operation ends with ``check``. ``joins``: who first connects to whom."""

    def __init__(self, seed: int = 0, joins: tuple[tuple[int, int], ...] = ((2, 1), (3, 1))) -> None:
        self.rng = Random(seed)
        self.network = TwoNetworks(Quality(0.001))
        self.public = dict(PUBLIC)
        self.hosts: dict[int, MeshHost] = {}
        self.preferred = ""
        """The address that h1 or h2 has last specified for the other."""
        self._seen = {number: [0] for number in PUBLIC}
        self._unused_ips = (f"198.51.100.{number}" for number in range(10, 50))
        for ip in PRIVATE.values():
            self.network.block(ip, PUBLIC[3])
        for number in PUBLIC:
            self._start(number)
        for number, other in joins:
            self.hosts[number].connect(PUBLIC[other])
        self.check("start")

    def ips(self, number: int) -> tuple[str, ...]:
        return tuple(ips[number] for ips in (self.public, PRIVATE) if number in ips)

    def links(self) -> set[LinkId]:
        return {view.link for host in self.hosts.values() for view in host.mesh.links()}

    def connect(self, number: int, ip: str) -> None:
        self.hosts[number].connect(ip)
        if number in PRIVATE and ip != PUBLIC[3]:
            self.preferred = ip
        self.check(f"h{number} connect {ip}")

    def forget(self, number: int, ip: str) -> None:
        host = self.hosts[number]
        host.run(lambda: host.mesh.forget([ip], self.network.clock.now))
        if number in PRIVATE and ip == self.preferred:
            self.preferred = ""
        self.check(f"h{number} forget {ip}")

    def stop(self, number: int) -> MeshHost:
        host = self.hosts.pop(number)
        host.run(host.mesh.connector.save_addresses)
        self.network.remove(self.public[number])
        self._wait(self.rng.choice((0.1, 3)))
        return host

    def restart(self, number: int) -> None:
        self._start(number, self.stop(number))
        self.check(f"h{number} restart")

    def change_address(self, number: int) -> None:
        former, self.public[number] = self.public[number], next(self._unused_ips)
        self.network.withdraw(former)
        self._set_ips(number)
        if self.preferred == former:
            self.preferred = ""
        self.check(f"h{number} moves to {self.public[number]}")
        for other, host in self.hosts.items():
            if former in host.mesh.connector.targets():
                self.connect(other, self.public[number])
                self.forget(other, former)

    def check(self, operation: str) -> None:
        self._wait(1)
        announced = {
            PeerName(number): HostAddresses(announced=tuple((ip, PORT) for ip in self.ips(number)))
            for number in self.hosts
        }
        for host in self.hosts.values():
            host.run(lambda host=host: host.mesh.connector.set_announced(announced, self.network.clock.now))
        self._wait(20)
        print(operation, [host.mesh.connector.target_preferences() for _, host in sorted(self.hosts.items())])
        for number, host in self.hosts.items():
            assert host.established == self.hosts.keys() - {number}
        views = [view for number in PRIVATE for view in self.hosts[number].mesh.links()]
        assert self.preferred in {"", *(view.remote[0] for view in views)}

    def _wait(self, seconds: float) -> None:
        self.network.clock.run_until(self.network.clock.mono + seconds)

    def _start(self, number: int, former: MeshHost | None = None) -> None:
        links = former.mesh.config.known_peers if former else {}
        book = former.mesh.config.address_book if former else {}
        for event in former.events if former else ():
            match event:
                case KnownPeersChanged(saved):
                    links = saved
                case AddressBookChanged(saved):
                    book = saved
        uid = self.rng.getrandbits(64)
        config = MeshConfig(
            name=PeerName(number), nickname=f"h{number}", uid=uid, known_peers=links, address_book=book
        )
        mesh = Mesh(config, Random(uid), KeyedSession)
        targets = former.mesh.connector.target_preferences() if former else {}
        mesh.connect(list(targets), True, self.network.clock.now)
        mesh.connector.restore_target_preferences(targets, self._seen[number][-1], self._seen[number].append)
        self.hosts[number] = MultihomedHost(self.network, self.public[number], mesh)
        self._set_ips(number)

    def _set_ips(self, number: int) -> None:
        host = self.hosts[number]
        host.addresses = self.ips(number)
        self.network.add(host)
        host.run(lambda: host.mesh.set_local_ips(set(host.addresses), self.network.clock.now))


@pytest.mark.parametrize("seed", range(10))
def test_the_last_specified_address_is_used_and_the_cluster_stays_connected(seed: int) -> None:
    cluster = ThreeHosts(seed)
    rng = cluster.rng
    for operation in rng.choices(("connect", "forget", "restart", "move"), (5, 2, 2, 1), k=20):
        number, other = rng.sample(list(PUBLIC), 2)
        ip = rng.choice(cluster.ips(other)) if number in PRIVATE else cluster.public[other]
        if operation == "connect":
            cluster.connect(number, ip)
            links = cluster.links()
            cluster.connect(number, ip)
            assert cluster.links() == links, "a repeated command keeps all links"
        elif operation == "forget":
            cluster.forget(number, ip)
        elif operation == "restart":
            cluster.restart(number)
        else:
            cluster.change_address(min(number, other))


def test_a_connect_to_addresses_in_use_keeps_the_links_and_yields_to_a_later_connect() -> None:
    cluster = ThreeHosts()
    links = cluster.links()
    for ip in (PUBLIC[3], PUBLIC[2], PUBLIC[2]):
        cluster.connect(1, ip)
    kept = cluster.links()
    cluster.connect(2, PRIVATE[1])
    assert kept == links


def test_a_connect_outranks_the_connects_after_address_changes() -> None:
    cluster = ThreeHosts()
    for _ in range(2):
        cluster.change_address(1)
    cluster.connect(1, PRIVATE[2])


def test_a_repeated_connect_by_dns_name_replaces_the_link_only_if_the_address_has_changed() -> None:
    cluster = ThreeHosts()
    links = []
    for ip in (PRIVATE[2], PRIVATE[2], PUBLIC[2]):
        cluster.hosts[1].resolve_with(lambda _, ip=ip: [ip])
        cluster.hosts[1].connect("two.example")
        cluster.preferred = ip
        cluster.check("h1 connect two.example")
        links.append(cluster.links())
    assert links[0] == links[1]
    cluster.connect(2, PRIVATE[1])


def test_a_member_is_expected_back_after_its_address_was_forgotten() -> None:
    cluster = ThreeHosts()
    cluster.forget(2, PUBLIC[1])
    cluster.stop(1)
    assert cluster.hosts[2].mesh.connector.expects(PUBLIC[1])


def test_members_that_forgot_each_others_addresses_reconnect_without_a_third_host() -> None:
    cluster = ThreeHosts(joins=((1, 3), (2, 3)))
    cluster.forget(1, PUBLIC[2])
    cluster.forget(2, PUBLIC[1])
    cluster.stop(3)
    cluster.restart(1)


def test_a_member_that_an_orchestrator_has_deleted_is_not_expected_back() -> None:
    cluster = ThreeHosts()
    mesh = cluster.hosts[2].mesh
    mesh.forget([PUBLIC[1]], cluster.network.clock.now, keep_members=False)
    assert not mesh.connector.expects(PUBLIC[1])
