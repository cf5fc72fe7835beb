"""Names: registered by attach, answered on every host, gone with the container."""

import socket
import subprocess
import sys
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address

import dns.message
import pytest

from lab import Container, Host, Lab, Mode, Namespace, wait_until
from lab.namespace import NETNS_CONFIGURATION

SO_NO_CHECK = 11


@pytest.mark.smoke("discovery")
def test_attached_containers_find_each_other_by_name(pair: list[Host]) -> None:
    one, two = pair
    client, server = one.container("client"), two.container("server")
    one.attach(client)
    address = two.attach(server, "--hostname", "db").ip
    wait_until(lambda: client.resolve("db") == [address], what="the name arrives")
    assert client.resolve("DB.tulle.internal") == [address]
    assert client.pings("db")


def test_the_default_name_is_that_of_the_namespace(pair: list[Host]) -> None:
    one, two = pair
    box = one.container("plain")
    address = one.attach(box).ip
    wait_until(lambda: two.knows(box.name) == {address}, what="the other host knows it")


def test_equal_names_are_load_balanced(pair: list[Host]) -> None:
    one, two = pair
    client = one.container("asker")
    one.attach(client)
    addresses = {
        host.attach(host.container(f"web{number}"), "--hostname", "web").ip
        for number, host in enumerate((one, two, two))
    }
    wait_until(lambda: one.knows("web") == addresses, what="all three are known")
    assert one.knows("tasks.web") == addresses
    resolver = client.resolver()
    assert resolver
    firsts = {
        client.run("dig", "+short", f"@{resolver}", "web.tulle.internal").stdout.split()[0] for _ in range(40)
    }
    assert len(firsts) == 3


def test_detach_takes_the_name_away_everywhere(pair: list[Host]) -> None:
    one, two = pair
    box = one.container("short-lived")
    one.attach(box, "--hostname", "fleeting")
    wait_until(lambda: two.knows("fleeting"), what="the name arrives")
    one.tulle("container", "detach", box.reference)
    wait_until(lambda: not two.knows("fleeting"), what="the name goes")


def test_records_are_added_and_removed_by_command(pair: list[Host]) -> None:
    one, two = pair
    one.tulle("dns", "add", "192.0.2.80", "-h", "legacy.tulle.internal")
    wait_until(lambda: {str(ip) for ip in two.knows("legacy")} == {"192.0.2.80"}, what="the record arrives")
    one.tulle("dns", "rm", "192.0.2.80", "-h", "legacy.tulle.internal")
    wait_until(lambda: not two.knows("legacy"), what="the record goes")


def test_answers_follow_the_dns_standards(pair: list[Host]) -> None:
    one, _ = pair
    client = one.container("dns-client")
    address = one.attach(client, "--hostname", "book").ip
    resolver = client.resolver()
    wait_until(lambda: client.resolve("book") == [address])

    def dig(*question: str) -> str:
        return client.run("dig", f"@{resolver}", "+tries=1", "+time=60", *question).stdout

    for kind in ("AAAA", "TXT"):
        assert "status: NOERROR" in dig("book.tulle.internal", kind)
    assert "ANSWER: 0" in dig("book.tulle.internal", "TXT")
    assert "status: NXDOMAIN" in dig("nobody.tulle.internal")
    assert "book.tulle.internal." in dig("-x", str(address))
    assert str(address) in dig("+tcp", "book.tulle.internal")


OTHER_SERVER = """
import socket, dns.message, dns.rrset
tcp = socket.create_server(("", 53))
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 53))
while True:
    data, client = udp.recvfrom(4096)
    answer = dns.message.make_response(dns.message.from_wire(data))
    answer.answer.append(dns.rrset.from_text(answer.question[0].name, 1, "IN", "A", "192.0.2.1"))
    udp.sendto(answer.to_wire(), client)
"""


def test_another_dns_server_has_port_53_of_the_host(lab: Lab) -> None:
    """On all addresses, like dnsmasq, or a container with `-p 53:53`."""
    one = lab.host()
    one.start(sys.executable, "-c", OTHER_SERVER)
    wait_until(lambda: ":53 " in one.run("ss", "-lnu").stdout, what="the other server has the port")
    resolv_conf = one.directory / "resolv.conf"
    resolv_conf.write_text("nameserver 127.0.0.1\n")
    one.launch("--resolv-conf", resolv_conf)
    box = one.container("box")
    address = one.attach(box).ip
    assert box.resolve(box.name) == [address]
    assert box.resolve("www.example") == [IPv4Address("192.0.2.1")]


def test_port_53_stays_free_for_other_dns_servers(lab: Lab) -> None:
    """For a published port, for Docker's port mapping, and for a server that starts later."""
    host, client = lab.make_hosts(2)
    host.launch("--published-ports", "53")
    box, pihole = host.container("box"), host.container("pihole")
    address = host.attach(box, "--hostname", "box").ip
    host.attach(pihole, "--hostname", "pihole")
    pihole.start(sys.executable, "-c", OTHER_SERVER)

    def dig(asker: Host | Container, server: object, *options: str) -> str:
        words = ("dig", "+short", "+tries=1", *options, f"@{server}", "box.tulle.internal")
        return asker.run(*words, check=False).stdout.strip()

    def check_both_servers() -> None:
        wait_until(lambda: dig(client, host.address) == "192.0.2.1", what="the other server answers")
        for asker, server in ((box, "169.254.53.53"), (host, "169.254.53.53"), (host, "127.0.53.53")):
            for transport in ("+notcp", "+tcp"):
                assert dig(asker, server, transport, "+time=60") == str(address)

    host.tulle("port", "add", "53/udp", "pihole")
    check_both_servers()
    host.tulle("port", "rm", "53/udp")
    host.start(sys.executable, "-c", OTHER_SERVER)
    check_both_servers()
    for hook in ("prerouting", "output"):
        host.nft(
            f"table ip docker {{ chain {hook} {{ type nat hook {hook} priority -100;"
            f" fib daddr type local udp dport 53 dnat to {host.address}:53; }}; }}"
        )
    check_both_servers()


def test_queries_are_refused_immediately_without_a_daemon(lab: Lab) -> None:
    """So that clients turn to their next server without a timeout."""
    (host,) = lab.cluster(1)
    host.kill()
    saved = host.run("nft", "list table inet tulle").stdout
    host.nft(f"delete table inet tulle\n{saved}")  # users save and load their ruleset
    with host.socket() as client:
        client.connect(("127.0.53.53", 53))
        client.send(b"?")
        with pytest.raises(ConnectionRefusedError):
            client.recv(512)


def test_a_new_daemon_ends_the_grace_period_and_removes_unused_ports(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    host.stop()
    host.launch(wait=False)
    with host.socket() as client:
        client.settimeout(1)
        client.connect(("127.0.53.53", 53))

        def is_answered() -> bool:
            with suppress(ConnectionRefusedError, TimeoutError):  # a refusal begins the grace period
                client.send(dns.message.make_query("tulle.internal", "SOA").to_wire())
                return bool(client.recv(512))
            return False

        wait_until(is_answered, 90, "the new daemon answers", interval=0.01)
    host.wait_ready()
    for name in ("grace", "refusing"):
        assert "expires" not in host.run("nft", f"list set inet tulle {name}").stdout

    host.stop()
    host.launch("--no-host-access")
    wait_until(lambda: "of 127.0.53.53" not in host.run("nft", "list table inet tulle").stdout)
    assert "of 169.254.53.53" in host.run("nft", "list table inet tulle").stdout

    host.stop()
    host.launch("--no-dns")
    wait_until(lambda: "tulle-resolver" not in host.run("nft", "list tables").stdout)


def test_queries_without_a_udp_checksum_are_answered(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    web = host.container("web")
    address = host.attach(web, "--hostname", "web").ip
    for asker, server in ((web, "169.254.53.53"), (host, "127.0.53.53")):
        with asker.socket() as client:
            client.settimeout(60)
            client.setsockopt(socket.SOL_SOCKET, SO_NO_CHECK, 1)
            client.sendto(dns.message.make_query("web.tulle.internal", "A").to_wire(), (server, 53))
            assert str(dns.message.from_wire(client.recv(512)).answer[0][0]) == str(address)


@pytest.mark.long
@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.mode(Mode.BARE)
def test_no_name_is_denied_during_a_restart(lab: Lab, end: str) -> None:
    """Neither to a container with another DNS server, nor to a process of the host."""
    host, office = lab.make_hosts(2)
    records = ("--local=/#/", "--host-record=www.example,192.0.2.80")
    office.start("dnsmasq", "--keep-in-foreground", "--conf-file=", "--pid-file=", "--no-resolv", *records)
    wait_until(lambda: ":53 " in office.run("ss", "-lnu").stdout, what="the DNS server of the office runs")
    hosts_file, machine = host.directory / "resolv.conf", IPv4Address("192.0.2.80")
    hosts_file.write_text(f"nameserver 127.0.53.53\nnameserver {office.address}\noptions attempts:5\n")
    host.launch("--resolv-conf", hosts_file)
    web = host.container("web")
    address = host.attach(web, "--hostname", "web").ip
    (NETNS_CONFIGURATION / web.name / "resolv.conf").write_text("nameserver 127.0.0.11\noptions attempts:5\n")
    server = "--listen-address=127.0.0.11", "--bind-interfaces", *records
    web.start("dnsmasq", "--keep-in-foreground", "--conf-file=", "--pid-file=", "--no-resolv", *server)
    wait_until(lambda: web.resolve("www.example") == [machine], what="the container's own server answers")
    on_host = (
        "unshare",
        "--mount",
        "sh",
        "-c",
        f'mount --bind {hosts_file} /etc/resolv.conf && exec "$@"',
        "-",
    )
    lookup = "getent", "ahostsv4", "web.tulle.internal"

    getattr(host, end)()
    clients = (
        web.start(*lookup, output=subprocess.PIPE),
        host.start(*on_host, *lookup, output=subprocess.PIPE),
    )
    wait_until(lambda: "expires" in web.run("nft", "list set inet tulle-dns grace").stdout)
    wait_until(lambda: "expires" in host.run("nft", "list set inet tulle grace").stdout)
    assert str(machine) in host.run(*on_host, "getent", "ahostsv4", "www.example").stdout
    host.relaunch()
    for client in clients:
        assert str(address) in client.communicate(timeout=90)[0]

    getattr(host, end)()
    wait_until(lambda: web.resolve("www.example") == [machine], 90, "external names work without a daemon")
    host.launch("--no-dns")
    assert "tulle-dns" not in web.run("nft", "list", "tables").stdout


def test_a_machine_and_a_container_with_the_same_name(lab: Lab) -> None:
    host, office = lab.make_hosts(2)
    records = ("--local=/example/", "--host-record=db.corp.example,192.0.2.80")
    office.start("dnsmasq", "--keep-in-foreground", "--conf-file=", "--pid-file=", "--no-resolv", *records)
    wait_until(lambda: ":53 " in office.run("ss", "-lnu").stdout, what="the DNS server of the office runs")
    resolv_conf = host.directory / "resolv.conf"
    resolv_conf.write_text(f"nameserver {office.address}\nsearch corp.example\n")
    host.launch("--resolv-conf", resolv_conf)
    db, web, machine = host.container("db"), host.container("web"), IPv4Address("192.0.2.80")
    db_address, web_address = (
        host.attach(box, "--hostname", name).ip for box, name in ((db, "db"), (web, "web"))
    )
    assert (web.resolve("db"), web.resolve("db.corp.example")) == ([db_address], [machine])
    assert web.resolve("web.corp.example") == []

    own_file = NETNS_CONFIGURATION / db.name / "resolv.conf"
    own_file.write_text(f"search corp.example\nnameserver {db.resolver()}\n")
    wait_until(  # the container wins for some seconds if the server of the office answers late
        lambda: db.resolve("db.corp.example") == [machine], what="even if that is its first search domain"
    )
    assert db.resolve("web") == [web_address]


def test_names_on_an_internal_network_with_a_search_domain(lab: Lab) -> None:
    """The C library of Alpine stops at the first name that a server cannot answer."""
    host = lab.host()
    host.launch()
    host.tulle("network", "create", "attic", "--internal")
    box, db = host.container("box"), host.container("db")
    host.tulle("container", "attach", "--network", "attic", box.reference)
    address = host.tulle("container", "attach", "--network", "attic", "--hostname", "db", db.reference)
    file = NETNS_CONFIGURATION / box.name / "resolv.conf"
    file.write_text(f"search corp.example\nnameserver {box.resolver()}\n")
    for way in ("+notcp", "+tcp"):
        ask = ("dig", way, "+tries=1", "+time=60", f"@{box.resolver()}")
        assert f"\t{address}\n" in box.run(*ask, "db.corp.example").stdout
        assert "SERVFAIL" in box.run(*ask, "www.corp.example").stdout


@pytest.mark.parametrize("extra", ["", "192.168.2.1", "192.168.2.1:5353", "169.254.53.53", "0.0.0.0"])
def test_a_listen_address_adds_to_the_usual_addresses(lab: Lab, extra: str) -> None:
    def guest(bridge: str, port: str, prefix: str) -> Container:
        made = lab.container(bridge)
        host.ip(
            f"link add {bridge} up type bridge",
            f"link add {port} master {bridge} up type veth peer name eth0 netns {made.name}",
            f"address add {prefix}.1/24 dev {bridge}",
        )
        made.ip(
            "link set eth0 up", f"address add {prefix}.2/24 dev eth0", f"route add default via {prefix}.1"
        )
        return made

    def resolves(client: Namespace, server: str, transport: str) -> bool:
        address, _, port = server.partition(":")
        dig = "dig", "+short", "+tries=1", "+time=2", transport, f"@{address}", "-p", port or "53"
        return client.run(*dig, "db.tulle.internal", check=False).stdout == f"{db}\n"

    host, container, usual = lab.host(), lab.container("db"), "169.254.53.53"
    bridged, vm = guest("apps", "veth1234567", "192.168.1"), guest("virbr0", "vnet0", "192.168.2")
    host.launch(*(["--dns-listen-address", extra] if extra else []))
    db = host.attach(container, "--hostname", "db").ip
    clients = [(host, "127.0.53.53"), (bridged, usual), (container, usual)]
    if extra:
        clients.append((vm, extra.replace("0.0.0.0", "192.168.2.1")))
    for client, server in clients:
        for transport in ("+notcp", "+tcp"):
            what = f"{client.name} asks {server} with {transport}"
            wait_until(partial(resolves, client, server, transport), what=what)
    assert resolves(vm, usual, "+notcp") == (extra in (usual, "0.0.0.0"))
