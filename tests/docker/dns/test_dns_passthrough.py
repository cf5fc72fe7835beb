"""External names resolve without the daemon, and names that only look external still reach it."""

import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from lab import Lab, podman, wait_until
from lab.engines import Engine, EngineHost
from lab.lookups import (
    DNSMASQ_WITH_EXTERNAL_NAME,
    EXTERNAL_ADDRESS,
    EXTERNAL_NAME,
    NAME_SERVER,
    add_name_server,
    use_name_server,
)
from tulle.host.dns.suffix_filter import CONFIRMED_NS

pytestmark = pytest.mark.skipif(bool(podman.missing()), reason=podman.missing())

Hosts = tuple[Engine, podman.NewPodmanHost]


@dataclass
class Client:
    host: EngineHost
    pid: int
    server: str = "127.0.0.11"

    def run(self, *command: str) -> str:
        return self.host.run("nsenter", "-t", str(self.pid), "-n", *command, check=False).stdout.strip()

    def resolve(self, name: str) -> str:
        return self.run("dig", "+short", f"@{self.server}", name)

    def has_passthrough(self) -> bool:
        return "zone set" in self.run("nft", "list", "chain", "inet", "tulle-dns", "passthrough")

    def needs_no_daemon(self) -> bool:
        """One try, which ends long before the lease."""
        self.resolve(EXTERNAL_NAME)
        self.host.freeze()
        try:
            return self.run("dig", "+short", "+tries=1", f"@{self.server}", EXTERNAL_NAME) == EXTERNAL_ADDRESS
        finally:
            self.host.thaw()


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    with Lab() as lab:
        add_name_server(lab)
        engine, other = Engine(lab), lab.host(kind=podman.NewPodmanHost)
        for host in (engine.host, other):
            use_name_server(host)
        engine.options = ["--live-restore"]
        engine.start()
        engine.host.launch()
        other.launch(engine.host)
        lab.wait_connected([engine.host, other])
        engine.wait_network()
        yield engine, other


def start(engine: Engine, name: str, *options: str) -> Client:
    engine.run(name, options=options)
    client = Client(engine.host, engine.pid(name))
    wait_until(client.needs_no_daemon, 90, "external names pass through")
    return client


def address_of(host: EngineHost, name: str) -> str:
    (address,) = wait_until(lambda: host.knows(f"{name}.tulle.internal"), what=name)
    return str(address)


def test_aliases_links_and_search_domains_reach_each_daemon(hosts: Hosts) -> None:
    engine, other = hosts
    other.start_container("db", "--network", "tulle", "--network-alias", "sql.example.org")
    search = "--dns-search", "corp.example", "--dns-option", "ndots:1"
    client = start(engine, "app", "--network", "tulle", "--link", "db:link.example.org", *search)
    for end in ("kill", "stop"):
        address = address_of(engine.host, "sql.example.org")
        for name in ("SQL.exAmple.org", "link.example.org", "db.corp.example", "db.tulle", "tasks.db"):
            wait_until(lambda name=name, address=address: client.resolve(name) == address, what=name)
        getattr(engine.host, end)()
        other.tulle("dns", "add", "-h", f"{end}.example.org.tulle.internal", "192.0.2.9")
        engine.host.relaunch()
        assert address_of(engine.host, f"{end}.example.org") == client.resolve(f"{end}.example.org")
        wait_until(client.needs_no_daemon, 90, "external names pass through again")


def test_a_new_name_waits_for_a_hung_daemon_because_it_may_be_an_alias(hosts: Hosts) -> None:
    engine, other = hosts
    client, alias = start(engine, "shop", "--network", "tulle"), "new.example.org"
    engine.host.freeze()
    try:
        time.sleep(CONFIRMED_NS / 1e9)
        assert "timed out" in client.run("dig", "+tries=2", "+time=1", f"@{client.server}", alias)
        other.tulle("dns", "add", "-h", f"{alias}.tulle.internal", "192.0.2.9")
    finally:
        engine.host.thaw()
    assert address_of(engine.host, alias) == client.resolve(alias)


def test_an_external_name_may_begin_with_the_name_of_a_container(hosts: Hosts) -> None:
    engine, _ = hosts
    client = start(engine, "api", "--network", "tulle")
    address_of(engine.host, "api")
    time.sleep(CONFIRMED_NS / 1e9)
    dig = "dig", "+tries=1", f"@{client.server}", "api.example.org"
    wait_until(lambda: "NXDOMAIN" in client.run(*dig))
    engine.host.freeze()
    try:
        assert "NXDOMAIN" in client.run(*dig)
    finally:
        engine.host.thaw()


def test_a_container_with_only_internal_networks_left_resolves_no_external_name(hosts: Hosts) -> None:
    engine, _ = hosts
    engine.docker("network", "create", "-d", "tulle", "--internal", "back")
    client = start(engine, "worker", "--network", "tulle")
    engine.docker("network", "connect", "back", "worker")
    engine.docker("network", "disconnect", "tulle", "worker")
    wait_until(lambda: not client.has_passthrough(), what="the daemon gets all queries")
    assert EXTERNAL_ADDRESS not in client.resolve(EXTERNAL_NAME)
    engine.docker("network", "connect", "tulle", "worker")
    wait_until(client.has_passthrough, what="external names pass through again")


def test_the_hosts_server_replaces_a_server_that_has_stopped(hosts: Hosts) -> None:
    _, host = hosts
    server = host.start(*DNSMASQ_WITH_EXTERNAL_NAME, "--bind-interfaces", f"--listen-address={host.address}")
    host.start_container("web", "--network", "tulle", "--dns", host.address)
    client = Client(host, host.inspect("web")["State"]["Pid"], str(host.address))
    wait_until(client.needs_no_daemon, 90, "external names pass through")
    assert address_of(host, "web") == client.resolve("web.dns.podman")
    server.kill()
    server.wait()
    wait_until(lambda: client.resolve(EXTERNAL_NAME) == EXTERNAL_ADDRESS, what="the host's answer")


def start_with_podman(host: podman.NewPodmanHost, name: str, *options: str) -> Client:
    host.start_container(name, "--network", "tulle", "--dns", NAME_SERVER, *options)
    client = Client(host, host.inspect(name)["State"]["Pid"], NAME_SERVER)
    wait_until(client.needs_no_daemon, 90, "external names pass through")
    return client


def test_no_query_leaves_a_container_without_a_route_to_its_server(hosts: Hosts) -> None:
    """As in a VPN container whose tunnel has gone."""
    _, host = hosts
    client = start_with_podman(host, "vpn")
    route = client.run("ip", "route", "show", "default").split()
    client.run("ip", "route", "del", "default")
    assert "SERVFAIL" in client.run("dig", f"@{client.server}", EXTERNAL_NAME)
    for option in ("+norecurse", "+tcp"):
        assert EXTERNAL_ADDRESS not in client.run(
            "dig", "+tries=1", option, f"@{client.server}", EXTERNAL_NAME
        )
    assert address_of(host, "vpn") == client.resolve("vpn")
    client.run("ip", "route", "add", *route)
    wait_until(client.needs_no_daemon, 90, "external names pass through again")


def test_a_name_that_resolved_under_a_new_search_domain_is_not_denied_next(hosts: Hosts) -> None:
    _, host = hosts
    client = start_with_podman(host, "late", "--dns-search", ".")
    address = address_of(host, "late")
    host.in_container("late", "sh", "-c", "echo search late.example >>/etc/resolv.conf")
    time.sleep(CONFIRMED_NS / 1e9)
    wait_until(lambda: client.resolve("late.late.example") == address, what="the new domain applies")
    assert client.resolve("late.late.example") == address


@pytest.mark.parametrize("without_daemon", [False, True])
def test_a_socket_outlives_a_restart_of_dockers_resolver(hosts: Hosts, without_daemon: bool) -> None:
    """nginx and HAProxy keep their socket. With live restore, the resolver gets another port."""
    engine, _ = hosts
    client = start(engine, f"proxy-{without_daemon:d}", "--network", "tulle")

    def resolves_from_one_port() -> bool:
        dig = "dig", "+short", "+tries=1", "-b", "127.0.0.1#20053", f"@{client.server}"
        return client.run(*dig, EXTERNAL_NAME) == EXTERNAL_ADDRESS

    wait_until(resolves_from_one_port)
    if without_daemon:
        engine.host.stop()
    engine.stop()
    engine.start()
    if without_daemon:
        engine.host.relaunch()
    wait_until(resolves_from_one_port, what="the same flow reaches the new resolver")
