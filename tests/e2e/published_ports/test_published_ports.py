"""Ports that all hosts publish: clients outside reach containers on any host, which see their address."""

import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from e2e.port_backends import CLIENT, CLIENT_6, Answering, ask
from lab import Host, Lab, Mode, wait_until
from lab.host import tulle_program

pytestmark = pytest.mark.wireguard

MOVING = "10.99.0.60"


def containers(host: Host, port: int) -> list[str]:
    """Those behind a published port, as a host knows them."""
    listed = host.json("port", "ls")["ports"]
    return next((one["containers"] for one in listed if one["port"] == f"{port}/tcp"), [])


@pytest.fixture(scope="module")
def hosts() -> Iterator[list[Host]]:
    with Lab(mode=Mode.KERNEL_PATH | Mode.ALWAYS_IPV6) as lab:  # some tests stop the daemons
        made = lab.cluster(3)
        client = lab.container("client")
        lab.switch.plug(client, "eth0", "pclient")
        client.ip(f"address add {CLIENT}/24 dev eth0", f"address add {CLIENT_6}/64 dev eth0 nodad")
        for host in made:
            host.ip(f"address add fd99::{host.number}/64 dev eth0 nodad")
        made[0].client = client  # type: ignore[attr-defined]
        yield made


@pytest.mark.smoke("published_ports")
def test_a_client_reaches_containers_through_each_host(hosts: list[Host]) -> None:
    client = hosts[0].client  # type: ignore[attr-defined]
    servers = []
    for host in hosts[1:]:
        box = host.container("web")
        host.attach(box, "--hostname", "web")
        servers.append(Answering(box, f"web@{host.number}", 8443))
    hosts[0].tulle("port", "add", "443", "web:8443")
    hosts[0].tulle("port", "add", "5353", "web:8443", "--udp")
    names = {f"web@{host.number} {CLIENT}" for host in hosts[1:]}

    def all_answer() -> bool:
        return {ask(client, host.address, 443) for host in hosts for _ in range(8)} == names

    wait_until(all_answer)
    for host in hosts:
        wait_until(lambda host=host: ask(client, host.address, 5353, udp=True) in names)
        wait_until(lambda host=host: ask(client, f"fd99::{host.number}", 443).endswith(f" {CLIENT_6}"))
    for source in range(5000, 5010):  # all hosts choose the same container for a client

        def chosen(source: int = source) -> set[str]:
            return {ask(client, host.address, 443, source=source) for host in hosts}

        wait_until(lambda chosen=chosen: len(chosen()) == 1)
    assert "443/tcp" in hosts[2].tulle("port", "ls")
    for one in servers:
        one.close()


def test_ipv6_clients_reach_only_backends_with_ipv6(hosts: list[Host]) -> None:
    """Without one they are refused, even by a host whose firewall drops what is not open."""
    client, entry = hosts[0].client, hosts[0]  # type: ignore[attr-defined]

    def families() -> list[str]:
        return next(
            port["families"] for port in entry.json("port", "ls")["ports"] if port["port"] == "7443/tcp"
        )

    def backend(name: str, has_ipv6: bool) -> Answering:
        box = hosts[1].container(name)
        box.run("sysctl", f"net.ipv6.conf.default.disable_ipv6={int(not has_ipv6)}")
        hosts[1].attach(box, "--hostname", "mixed")
        return Answering(box, name, 8443)

    def request(kind: socket.SocketKind) -> None:
        with client.socket(socket.AF_INET6, kind) as end:
            end.settimeout(10)
            end.connect(("fd99::1", 7443))
            end.send(b"?")
            end.recv(1)

    ports = "7443", "7443/udp", "[::]:7444"
    with closing(backend("four", has_ipv6=False)):
        for port in ports:
            entry.tulle("port", "add", port, "mixed:8443")
        wait_until(lambda: ask(client, entry.address, 7443) == f"four {CLIENT}")
        assert families() == ["IPv4"]
        assert "mixed has no IPv6 address" in entry.tulle("status")
        chain = "chain input { type filter hook input priority 0; th dport 7443 drop; }"
        entry.run("nft", "-f", "-", text=f"table ip6 deny {{\n{chain}\n}}\n")
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with pytest.raises(ConnectionRefusedError):
                request(kind)
        entry.run("nft", "delete", "table", "ip6", "deny")
        with closing(backend("dual", has_ipv6=True)):
            wait_until(lambda: families() == ["IPv4", "IPv6"])
            wait_until(lambda: {ask(client, "fd99::1", 7443) for _ in range(16)} == {f"dual {CLIENT_6}"})
            wait_until(lambda: ask(client, entry.address, 7443) == f"four {CLIENT}")
            assert "no IPv6 address" not in entry.view("status")
    for port in ports:
        entry.tulle("port", "rm", port)


def test_processes_on_a_host_keep_their_ports(hosts: list[Host]) -> None:
    client = hosts[0].client  # type: ignore[attr-defined]
    box = hosts[1].container("shop")
    hosts[1].attach(box, "--hostname", "shop")
    server, own = Answering(box, "shop", 80), Answering(hosts[0], "a program", 8080)
    hosts[0].tulle("port", "add", "8080", "shop:80")
    wait_until(lambda: ask(client, hosts[2].address, 8080).startswith("shop"))
    wait_until(lambda: ask(client, hosts[0].address, 8080).startswith("a program"))
    taken = f"in use by {Path('/proc/self/comm').read_text().strip()}"
    problem = f"8080/tcp forwards to shop on other hosts, but not here: {taken}"
    wait_until(lambda: problem in hosts[0].view("status"), what=problem)
    assert taken in hosts[0].tulle("port", "ls")
    own.close()
    wait_until(lambda: ask(client, hosts[0].address, 8080).startswith("shop"))
    for host in hosts:  # also for processes on the hosts
        wait_until(lambda host=host: ask(host, "127.0.0.1", 8080).startswith("shop"))
    hosts[2].tulle("port", "rm", "8080")
    wait_until(lambda: not any(ask(client, host.address, 8080) for host in hosts))
    server.close()


def test_containers_on_isolated_networks(hosts: list[Host]) -> None:
    client = hosts[0].client  # type: ignore[attr-defined]
    hosts[0].tulle("network", "create", "cellar", "--subnet", "10.61.0.0/24")
    for host in hosts:
        wait_until(lambda host=host: "cellar" in host.tulle("network", "ls"))
    box = hosts[1].container("wine")
    hosts[1].attach(box, "--hostname", "wine", "--network", "cellar")
    server = Answering(box, "wine", 80)
    hosts[2].tulle("port", "add", "8081", "wine:80", "--network", "cellar")
    for host in hosts:
        wait_until(lambda host=host: ask(client, host.address, 8081) == f"wine {CLIENT}", what=str(host))
    hosts[0].tulle("network", "create", "attic", "--internal")
    refused = hosts[0].refuses("port", "add", "8084", "wine", "--network", "attic").stderr
    assert "the network attic is internal" in refused
    assert "the network attic is internal" in hosts[0].refuses("port", "add", "8084", "wine.attic").stderr
    assert (
        "without the domain: wine\n" in hosts[0].refuses("port", "add", "8084", "wine.tulle.internal").stderr
    )
    hosts[0].ip("link del tulle")  # the new bridge knows the container, too
    wait_until(lambda: "the device tulle (was removed)" in hosts[0].log.read_text())
    wait_until(lambda: ask(client, hosts[0].address, 8081) == f"wine {CLIENT}")
    server.close()


def test_udp_replies_follow_a_port_to_another_network_of_its_backend(hosts: list[Host]) -> None:
    client, (one, two, _) = hosts[0].client, hosts  # type: ignore[attr-defined]
    box, addresses = two.container("voice"), {}
    for network, subnet in (("east", "10.71.0.0/24"), ("west", "10.72.0.0/24")):
        two.tulle("network", "create", network, "--subnet", subnet)
        addresses[network] = two.attach(box, "--hostname", "voice", "--network", network).ip
    with closing(Answering(box, "voice", 5060)):
        for network in ("east", "west", "east"):
            two.tulle("port", "add", "5060/udp", "voice", "--network", network)
            wait_until(lambda network=network: f"{addresses[network]}:5060" in one.tulle("port", "ls"))
            wait_until(lambda: ask(client, one.address, 5060, udp=True) == f"voice {CLIENT}", what=network)
            two.tulle("port", "rm", "5060/udp")


def test_a_host_whose_firewall_forwards_nothing(hosts: list[Host]) -> None:
    client, (one, two, _) = hosts[0].client, hosts  # type: ignore[attr-defined]
    one.nft("table inet others { chain forward { type filter hook forward priority 0; policy drop; }; }")
    box = two.container("mail")
    two.attach(box, "--hostname", "mail")
    server = Answering(box, "mail", 80)
    one.tulle("port", "add", "8086", "mail:80")
    wait_until(lambda: ask(client, one.address, 8086) == f"mail {CLIENT}")
    one.nft("delete table inet others")
    server.close()


def test_another_port_of_the_containers(hosts: list[Host]) -> None:
    closed = hosts[0].run(*tulle_program(), "port", "add", "25", "mail", env=hosts[0].environment())
    assert "port 25 is published, but not here: this host does not let others" in closed.stderr
    hosts[0].tulle("port", "add", "8090:80", "vault")
    hosts[0].tulle("port", "add", "8090", "vault:81")
    assert "8090/tcp of all hosts belongs to vault" in hosts[0].refuses("port", "add", "8090", "safe").stderr
    box = hosts[1].container("vault")
    address = hosts[1].attach(box, "--hostname", "vault").ip
    wait_until(lambda: containers(hosts[0], 8090) == [f"{address}:81"])
    hosts[0].tulle("port", "rm", "8090")
    wait_until(lambda: "8090" not in hosts[2].tulle("port", "ls"))


def test_the_highest_udp_port_works_with_a_default_route_through_tulle(hosts: list[Host]) -> None:
    client, one = hosts[0].client, hosts[0]  # type: ignore[attr-defined]
    box = one.container("highest")
    one.attach(box, "--hostname", "highest")
    box.ip("route replace default via 169.254.53.53 dev tulle0 onlink")
    with closing(Answering(box, "highest", 65535)):
        one.tulle("port", "add", "65535/udp", "highest")
        wait_until(lambda: ask(client, one.address, 65535, udp=True) == f"highest {CLIENT}")
        one.tulle("port", "rm", "65535/udp")


def test_connections_continue_when_another_host_takes_over_the_address(hosts: list[Host]) -> None:
    client, (one, two, three) = hosts[0].client, hosts  # type: ignore[attr-defined]
    box = two.container("game")
    two.attach(box, "--hostname", "game")
    one.tulle("port", "add", "8087", "game:80")
    one.ip(f"address add {MOVING}/32 dev eth0")
    with box.socket(kind=socket.SOCK_STREAM) as server, client.socket(kind=socket.SOCK_STREAM) as end:
        server.bind(("", 80))
        server.listen()
        wait_until(lambda: "dport 8087" in three.run("nft", "list", "ruleset").stdout)
        wait_until(lambda: end.connect_ex((MOVING, 8087)) == 0)
        with server.accept()[0] as inside:
            one.ip(f"address delete {MOVING}/32 dev eth0")
            three.ip(f"address add {MOVING}/32 dev eth0")
            client.ip("neighbour flush dev eth0")
            for sender, receiver in ((end, inside), (inside, end)):
                sender.sendall(b"still here")
                receiver.settimeout(20)
                assert receiver.recv(100) == b"still here"


def test_connections_continue_while_one_daemon_is_down(hosts: list[Host]) -> None:
    client, (one, two, _) = hosts[0].client, hosts  # type: ignore[attr-defined]
    box = two.container("chat")
    address = two.attach(box, "--hostname", "chat").ip
    one.tulle("port", "add", "8083", "chat:80")
    with (
        box.socket(socket.AF_INET, socket.SOCK_STREAM) as server,
        client.socket(socket.AF_INET, socket.SOCK_STREAM) as end,
    ):
        server.bind(("", 80))
        server.listen()
        wait_until(lambda: end.connect_ex((str(one.address), 8083)) == 0)
        inside, _ = server.accept()
        with inside:
            two.kill()
            wait_until(lambda: "does not run" in one.view("status"))
            end.sendall(b"still here")
            inside.settimeout(20)
            assert inside.recv(100) == b"still here"
            assert containers(one, 8083) == [f"{address}:80"]
            wait_until(lambda: len(one.report()["Router"]["Peers"]) == 2, what="it has left the topology")
            with client.socket(socket.AF_INET, socket.SOCK_STREAM) as new:
                new.connect((str(one.address), 8083))
            two.relaunch()
            wait_until(lambda: "does not run" not in one.view("status"))
            inside.sendall(b"me too")
            end.settimeout(20)
            assert end.recv(100) == b"me too"


def test_ports_work_while_daemons_are_down(hosts: list[Host]) -> None:
    client = hosts[0].client  # type: ignore[attr-defined]
    box = hosts[1].container("api")
    hosts[1].attach(box, "--hostname", "api")
    server = Answering(box, "api", 80)
    hosts[0].tulle("port", "add", "8082", "api:80")
    wait_until(lambda: all(ask(client, host.address, 8082) for host in hosts))
    wait_until(lambda: all(len(host.kernel_transports()) == 2 for host in hosts), 60, "kernel transports")
    for host in hosts:
        host.kill()
    assert all(ask(client, host.address, 8082) == f"api {CLIENT}" for host in hosts)
    for host in hosts:
        host.relaunch()
    assert all(ask(client, host.address, 8082) == f"api {CLIENT}" for host in hosts)
    wait_until(lambda: all("8082/tcp" in host.tulle("port", "ls") for host in hosts))
    server.close()


def test_reset_removes_the_ports(hosts: list[Host]) -> None:
    one, two, _ = hosts
    two.attach(two.container("last"), "--hostname", "last")
    one.tulle("port", "add", "8085", "last")
    for host in (one, two):
        wait_until(lambda host=host: "tulle-published" in host.run("nft", "list", "tables").stdout)
    two.kill()
    for host in (one, two):
        host.tulle("cluster", "leave", "--force")
        wait_until(lambda host=host: "tulle" not in host.run("nft", "list", "tables").stdout)


@pytest.mark.mode(Mode.ALWAYS_IPV6)
def test_a_host_does_not_become_a_router_between_its_networks(lab: Lab) -> None:
    host = lab.host()
    host.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    public, private = sides = [host.container(name) for name in ("public", "private")]
    for number, side in enumerate(sides, 1):
        host.ip(
            f"link add lan{number} up type veth peer name eth0 netns {side.name}",
            f"address add 192.168.{number}.1/24 dev lan{number}",
            f"address add fd0{number}::1/64 dev lan{number} nodad",
        )
        side.ip(
            "link set eth0 up",
            f"address add 192.168.{number}.2/24 dev eth0",
            f"address add fd0{number}::2/64 dev eth0 nodad",
            f"route add default via 192.168.{number}.1",
            f"route add default via fd0{number}::1",
        )
    settings = ("sysctl", "-ar", r"^net\.ipv[46]\.conf\.(all|default|lan.)\.forwarding")
    before = host.run(*settings).stdout
    assert "lan1.forwarding = 0" in before

    def publish() -> None:
        host.launch()
        host.attach(web, "--hostname", "web")
        host.tulle("port", "add", 443, "web")
        for address in ("192.168.1.1", "fd01::1"):
            wait_until(lambda address=address: ask(public, address, 443))

    def routes() -> set[bool]:
        return {public.pings(address, wait=0.3) for address in ("192.168.2.2", "fd02::2")}

    web = host.container("web")
    with closing(Answering(web, "web", 443)):
        publish()
        assert routes() == {False}
        host.stop()
        host.relaunch()
        host.nft("flush ruleset")
        wait_until(lambda: host.run("nft", "list", "tables").stdout.count("tulle-no-router") == 2)
        assert routes() == {False}
        host.tulle("cluster", "leave")
        host.wait_for_exit()
        assert (host.run(*settings).stdout, host.run("nft", "list", "tables").stdout) == (before, "")
        publish()
        host.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
        wait_until(lambda: routes() == {True}, what="who wants a router gets one")
        assert private.pings("192.168.1.2")


@pytest.mark.mode(Mode.KERNEL_PATH)
def test_a_daemon_that_waits_for_its_neighbours_lists_the_ports(lab: Lab) -> None:
    """A daemon that lists them only after the wait has written the table again by then."""
    one, two = lab.cluster(2)
    address = two.attach(two.container("web"), "--hostname", "web").ip
    two.tulle("port", "add", "443", "web")

    def table() -> str:
        return two.run("nft", "--handle", "list", "table", "inet", "tulle-published").stdout

    before = wait_until(table)
    for host in (one, two):
        host.stop()
    two.relaunch()
    wait_until(lambda: containers(two, 443) == [f"{address}:443"])
    assert table() == before
