"""Processes on each host reach the containers of the shared network, and all else stays as it was."""

import socket
from collections.abc import Iterator
from ipaddress import ip_address
from pathlib import Path

import pytest

from e2e.port_backends import Answering, ask
from lab import Container, Host, Lab, Mode, firewalls, wait_until
from lab.engines import EngineHost
from lab.reachability import TCP, UDP, Observer, Probe, Target, probes_from
from testlib.problem_codes import provoked
from tulle.host.firewall.default_gateway import HOST_SOURCES
from tulle.networks.ipv6 import with_prefix
from tulle.problems import Code

ROUTER, ROUTER_6 = "10.99.0.254", "fd99::254"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Two hosts with a default route and strict reverse path filters, and a third one without."""
    with Lab(families="46", mode=Mode.KERNEL_PATH | Mode.ALWAYS_IPV6) as made:
        hosts = made.cluster(3)
        router = made.container("router")
        made.switch.plug(router, "eth0", "prouter")
        router.ip(f"address add {ROUTER}/24 dev eth0", f"address add {ROUTER_6}/64 dev eth0 nodad")
        for host in hosts[:2]:
            host.ip(f"route add default via {ROUTER}", f"route add default via {ROUTER_6}")
            host.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")
        made.router_ = router  # type: ignore[attr-defined]
        yield made


@pytest.fixture
def router(lab: Lab) -> Container:
    return lab.router_  # type: ignore[attr-defined,no-any-return]


def seen_as(host: Host, address: object, name: str, udp: bool = False) -> str:
    """The address under which the container with this name sees a host, as soon as it answers."""

    def answer() -> str:
        said = ask(host, address, 80, udp)
        return said.split()[1] if said.startswith(f"{name} ") else ""

    return wait_until(answer, what=f"{host.short} reaches {address}")


@pytest.mark.smoke("host_access")
def test_each_host_reaches_a_container(lab: Lab) -> None:
    one, two, _ = lab.hosts
    box = two.container("web")
    address = two.attach(box, "--hostname", "web").ip
    server = Answering(box, "web", 80)
    seen = [seen_as(host, address, "web") for host in lab.hosts]
    assert len(set(seen)) == 3, "so their ports do not collide"
    assert all(ip_address(source) in HOST_SOURCES for source in seen[:2])
    for host in lab.hosts:
        seen_as(host, address, "web", udp=True)
        wait_until(lambda host=host: host.knows("web"), what=f"{host.short} knows the name")
        assert host.run("dig", "+short", "@127.0.53.53", "web.tulle.internal").stdout.strip() == str(address)
    for host in (one, two):
        seen_as(host, with_prefix(address), "web")
    own = Answering(one, "the host", 80)
    assert not box.pings(one.address, wait=1), "the container reaches no more than before"
    own.close()
    server.close()


def test_udp_over_ipv6_reaches_a_remote_container_without_a_neighbour_entry(lab: Lab) -> None:
    one, two, _ = lab.hosts
    box = two.container("syslog")
    address = with_prefix(two.attach(box).ip)
    server = Answering(box, "syslog", 80)
    seen_as(one, address, "syslog")

    def replies_to_first_datagram() -> bool:
        """A new container also announces itself, which would complete an entry while a datagram waits."""
        one.ip("neighbour flush dev tulle")
        return ask(one, address, 80, udp=True).startswith("syslog ")

    wait_until(lambda: all(replies_to_first_datagram() for _ in range(10)))
    server.close()


def test_firewalld_passes_neighbour_advertisements_on_a_host_without_gateways() -> None:
    with Lab(mode=Mode.ALWAYS_IPV6) as own:
        host = own.host(kind=EngineHost)
        host.launch()
        address = with_prefix(host.attach(host.container("cache")).ip)
        firewalls.start_firewalld(host, firewalls.unpack())

        def replies() -> bool:
            host.ip("neighbour flush dev tulle")
            return host.run("ping", "-c1", "-W1", address, check=False).returncode == 0

        wait_until(lambda: all(replies() for _ in range(10)))


def test_isolated_containers_are_not_reached(lab: Lab) -> None:
    one = lab.hosts[0]
    one.tulle("network", "create", "cellar")
    box = one.container("wine")
    address = one.attach(box, "--network", "cellar", "--hostname", "wine").ip
    server = Answering(box, "wine", 80)
    one.tulle("port", "add", "8080", "wine:80", "--network", "cellar")
    wait_until(lambda: ask(one, one.address, 8080), what="its published port answers")
    assert not ask(one, address, 80, udp=True)
    assert not one.run("dig", "+short", "@127.0.53.53", "wine.cellar.tulle.internal").stdout
    one.tulle("port", "rm", "8080")
    server.close()


@pytest.mark.gate
def test_no_binding_reaches_an_isolated_container_of_another_host(lab: Lab) -> None:
    """A process needs no privileges to bind the bridge or its address, and hosts overhear MAC addresses."""
    near, far, _ = lab.hosts
    far.tulle("network", "create", "vault")
    box = far.container("gold")
    ipv4 = far.attach(box, "--network", "vault", "--hostname", "gold").ip
    (mac,) = box.run("sh", "-c", "ip -br link | grep -o '76:6e:[^ ]*'").stdout.split()
    targets = [Target(ip, protocol, 80) for ip in (ipv4, with_prefix(ipv4)) for protocol in (TCP, UDP)]
    far.tulle("port", "add", "8081", "gold:80", "--network", "vault")
    published = Probe(Target(near.address, TCP, 8081))
    with Observer([box]) as observer:
        observer.listen(box, 80)
        wait_until(lambda: observer.probe(near, [published]), what="its published port is open")
        near.ip(*(f"neighbour replace {target.ip} lladdr {mac} dev tulle" for target in targets))
        arrivals = observer.probe(near, probes_from(near, targets), seconds=1)
    far.tulle("port", "rm", "8081")
    assert not [str(arrival) for arrival in arrivals if arrival.probe != published]


def test_other_machines_in_the_range_of_containers(lab: Lab, router: Container) -> None:
    one = lab.hosts[0]
    box = one.container("twin")
    address = one.attach(box, "10.40.0.7/12").ip
    router.ip(f"address add {address}/32 dev lo", "address add 10.40.0.8/32 dev lo", "link set lo up")
    servers = Answering(box, "twin", 80), Answering(router, "machine", 80), Answering(one, "host", 81)
    seen_as(one, address, "twin")
    assert seen_as(one, "10.40.0.8", "machine") == str(one.address), "no container has this address"
    with router.socket(socket.AF_INET, socket.SOCK_STREAM) as end:
        end.bind((str(address), 0))
        end.connect((str(one.address), 81))
        assert end.recv(100).decode() == f"host {address}", "whoever connects to the host gets the answer"
    one.ip(f"route add 10.40.0.0/24 via {ROUTER}")
    wait_until(lambda: ask(one, address, 80).startswith("machine"), 60, "a route of the host comes first")
    one.ip(f"route delete 10.40.0.0/24 via {ROUTER}")
    for server in servers:
        server.close()


def test_beside_a_vpn_for_everything_and_a_firewall(lab: Lab) -> None:
    """With the rules of wg-quick, and chains that drop what they do not know."""
    one, two, _ = lab.hosts
    box = two.container("api")
    address = two.attach(box).ip
    server = Answering(box, "api", 80)
    one.ip(
        "link add vpn up type veth peer name far",
        "link set far up",
        "address add 10.64.0.2/32 dev vpn",
        "route add default dev vpn table 51820",
        "rule add not fwmark 51820 table 51820 priority 101",
        "rule add table main suppress_prefixlength 0 priority 100",
    )
    one.nft(
        "table inet others { chain raw { type filter hook prerouting priority raw;"
        ' iifname != "vpn" ip daddr 10.64.0.2 fib saddr type != local drop; };'
        " chain input { type filter hook input priority 0; policy drop; iif lo accept; };"
        " chain output { type filter hook output priority 0; policy drop; oif lo accept; }; }"
    )
    seen_as(one, address, "api")
    assert "dev vpn" in one.run("ip", "route", "get", "10.40.0.9").stdout
    one.nft("delete table inet others")
    one.ip("link delete vpn", "rule delete priority 100", "rule delete priority 101")
    server.close()


def wait_for_kernel_transports(lab: Lab) -> None:
    """After a firewall has dropped probes, frames take the sleeve for a while, which needs the daemon."""
    wait_until(lambda: all(len(host.kernel_transports()) == 2 for host in lab.hosts), 60, "kernel transports")


def test_without_a_daemon_after_damage_and_after_a_reset(lab: Lab) -> None:
    one, two, three = lab.hosts
    box = two.container("db")
    address = two.attach(box).ip
    server = Answering(box, "db", 80)
    seen_as(one, address, "db")
    wait_for_kernel_transports(lab)
    one.kill()
    seen_as(one, address, "db")
    one.relaunch()
    wait_for_kernel_transports(lab)
    two.kill()
    wait_until(lambda: "does not run" in one.view("status"))
    seen_as(one, address, "db")
    two.relaunch()
    for host, damage in ((one, "nft flush ruleset"), (three, "ip link delete tulle")):
        host.run(*damage.split())
        seen_as(host, address, "db")
    three.kill()
    for host in (one, three):
        host.tulle("cluster", "leave", "--force")
        wait_until(lambda host=host: "tulle" not in host.run("nft", "list", "tables").stdout)
        wait_until(lambda host=host: len(host.run("ip", "rule").stdout.splitlines()) == 3)
    server.close()


def test_the_line_for_resolv_conf(tmp_path: Path) -> None:
    file = tmp_path / "resolv.conf"
    file.write_text(f"nameserver {ROUTER}\n")
    with Lab() as own:
        (host,) = own.cluster(1, "--resolv-conf", file)
        assert "write `nameserver 127.0.53.53` as the first line" in host.view("status")
        file.write_text(f"nameserver 127.0.53.53\nnameserver {ROUTER}\n")
        wait_until(lambda: f"OnThisHost: through {file}" in host.view("status"))
        assert host.report()["DNS"]["Upstream"] == [ROUTER], "it does not ask itself"
        assert host.report()["DNS"]["OnThisHost"] == f"through {file}"


def test_a_container_with_the_address_of_a_machine_is_reported() -> None:
    with Lab() as own:
        host, machine = own.make_hosts(2)
        machine.ip("address add 10.32.0.7/32 dev lo")
        host.ip(f"route add default via {machine.address}")
        host.launch()
        box = host.container("twin")
        servers = Answering(machine, "machine", 80), Answering(box, "twin", 80)
        seen_as(host, "10.32.0.7", "machine")
        host.attach(host.container("harmless"), "10.32.0.8/12")
        wait_until(lambda: "no problems" in host.view("status"), 60)  # an overload is reported for a minute
        host.attach(box, "10.32.0.7/12")
        problem = "no longer reaches the machine at 10.32.0.7,"
        wait_until(lambda: problem in provoked(Code.MACHINE_SHADOWED, host.report()))
        host.kill()
        host.relaunch()
        wait_until(
            lambda: problem in provoked(Code.MACHINE_SHADOWED, host.report()),
            what="the next daemon knows it, too",
        )
        host.stop()
        host.launch("--no-host-access")
        assert seen_as(host, "10.32.0.7", "machine") == str(host.address)
        wait_until(lambda: "no problems" in host.view("status"), 60)  # an overload is reported for a minute
        assert "OnThisHost: off" in host.view("status")
        for server in servers:
            server.close()
