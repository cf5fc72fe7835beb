"""Published ports respect the firewall, the routing rules and the address ranges of their hosts."""

import shlex
import socket
from pathlib import Path

import pytest

from e2e.port_clients import CLIENT, CLIENT_6, backend, listening, outside_client, passes, publish
from lab import Lab, Mode, firewalls, wait_until
from lab.engines import EngineHost
from lab.namespace import Namespace
from lab.reach import ANSWERED, Echo, attempt, is_allowed
from testlib.problem_codes import provoked
from tulle.problems import Code


@pytest.fixture(scope="module")
def programs() -> Path:
    return firewalls.unpack()


@pytest.mark.gate
def test_explicit_rules_of_ufw_and_fail2ban_win(lab: Lab, programs: Path) -> None:
    host = lab.host(kind=EngineHost)
    firewalls.start_ufw(host, programs)
    host.launch()
    client, web = outside_client(lab), backend(host, "web")
    host.tulle("daemon", "expose")  # adds a rule that accepts other traffic to containers

    def is_blocked() -> bool:
        return attempt(client, host.address, 443, wait=1) != ANSWERED

    with Echo(web, 443):
        publish([host], "443", "web")
        assert is_allowed(client, host.address, 443)
        wait_until(lambda: "passes the default deny of" in host.tulle("port", "ls"))
        assert "ip filter FORWARD" in host.json("port", "ls")["ports"][0]["firewalls"]
        host.tulle("port", "add", "127.0.0.1:8080:443", "web")
        assert host.tulle("port", "ls").count("passes the default deny") == 1, "only the public port"
        rules = host.run("iptables", "-S", "FORWARD").stdout
        assert rules.index("ufw-before-forward") < rules.index("published to") < rules.index("ufw-after-log")

        firewalls.ufw(host, "route", "deny", "from", CLIENT)
        assert is_blocked()
        firewalls.ufw(host, "route", "delete", "deny", "from", CLIENT)
        assert is_allowed(client, host.address, 443)

        publish([host], "443/udp", "web")
        assert is_allowed(client, host.address, 443, udp=True)
        jail = "banaction = iptables-allports\nchain = FORWARD\nprotocol = tcp,udp"
        firewalls.start_fail2ban(host, programs, jail).write_text(f"evil {CLIENT}\n")
        wait_until(lambda: CLIENT in host.run("iptables", "-S").stdout, 90, "fail2ban bans the client")
        wait_until(lambda: "tulle" in host.run("iptables", "-S", "FORWARD", "1").stdout)
        assert is_blocked()
        assert attempt(client, host.address, 443, udp=True, wait=1) != ANSWERED


def test_input_rules_of_ufw_restrict_a_published_port(lab: Lab, programs: Path) -> None:
    host = lab.host(kind=EngineHost)
    firewalls.start_ufw(host, programs)
    host.launch()
    client, office, web = outside_client(lab), lab.host(), backend(host, "web")

    def served() -> list[bool]:
        return [attempt(each, host.address, 443) == ANSWERED for each in (client, office, host)]

    with Echo(web, 443):
        firewalls.ufw(host, "limit", "443/tcp")
        publish([host], "443", "web")
        wait_until(lambda: served() == [True, True, True])
        firewalls.ufw(host, "deny", "443/tcp")
        wait_until(lambda: served() == [False, False, True])
        assert "restricted by the firewall: ip filter INPUT admits no client" in host.tulle("port", "ls")
        assert "admits no client" in host.try_tulle("trace", CLIENT, "web:443").stdout
        assert "port-unavailable" not in host.view("status")

        firewalls.ufw(host, "delete", "deny", "443/tcp")
        firewalls.ufw(host, "allow", "from", str(office.address), "to", "any", "port", "443")
        wait_until(lambda: served() == [False, True, True])
        assert f"admits only {office.address}" in host.tulle("port", "ls")
        host.tulle("trace", office.address, "web:443")


def test_an_allowlist_of_ufw_holds_for_the_mesh_port(lab: Lab, programs: Path) -> None:
    host, peer, client = lab.host(kind=EngineHost), lab.host(), outside_client(lab)
    firewalls.start_ufw(host, programs)
    firewalls.ufw(host, "allow", "from", "10.99.0.222", "to", "any", "port", "6783")
    peer.launch()
    host.launch(peer)  # it can still connect to others
    rule = f"ufw allow from {peer.address} to any port 6783"
    assert f"`{rule}`" in wait_until(lambda: provoked(Code.HOST_NOT_ALLOWED, host.report()))
    assert "`ufw allow from ADDRESS to any port 6783`" in host.try_tulle("host", "invite").stderr
    firewalls.ufw(host, *rule.split()[1:])
    wait_until(lambda: host.report()["Problems"] == [])
    with client.socket(socket.AF_INET, socket.SOCK_STREAM) as connection:
        connection.settimeout(0.5)
        assert connection.connect_ex((str(host.address), 6783))


@pytest.mark.parametrize("by_zone", [False, True], ids=["rich_rule", "zone"])
def test_an_allowlist_of_firewalld_holds(lab: Lab, programs: Path, by_zone: bool) -> None:
    host, peer, client = lab.host(kind=EngineHost), lab.host(), outside_client(lab)

    def firewall_cmd(arguments: str) -> None:
        firewalls.firewall_cmd(host, programs, *shlex.split(arguments))

    def connects(source: Namespace, wait: float) -> bool:
        with source.socket(socket.AF_INET, socket.SOCK_STREAM) as connection:
            connection.settimeout(wait)
            return connection.connect_ex((str(host.address), 6783)) == 0

    firewalls.start_firewalld(host, programs)
    if by_zone:
        firewall_cmd(f"--zone=internal --add-source={peer.address}")
        firewall_cmd("--zone=internal --add-port=6783/tcp")
    else:
        rule = f"rule family=ipv4 source address={peer.address} port port=6783 protocol=tcp accept"
        firewall_cmd(f"--add-rich-rule='{rule}'")
    host.launch()
    assert connects(peer, 10)
    assert not connects(client, 0.5)


@pytest.mark.parametrize("lab", ["46"], indirect=True)
@pytest.mark.mode(Mode.ALWAYS_IPV6)
def test_firewalld_passes_ipv6_and_its_direct_rules_win(lab: Lab, programs: Path) -> None:
    host = lab.host(kind=EngineHost)
    firewalls.start_firewalld(host, programs)
    host.launch()
    client, web = outside_client(lab), host.container("web")
    host.attach(web, "--hostname", "web")
    with Echo(web, 443):
        publish([host], "443", "web")
        assert all(is_allowed(client, address, 443) for address in host.addresses)
        for family, source in (("ipv4", CLIENT), ("ipv6", CLIENT_6)):
            rule = f"--direct --add-rule {family} filter FORWARD 0 -s {source} -j DROP"
            firewalls.firewall_cmd(host, programs, *rule.split())
        assert ANSWERED not in {attempt(client, address, 443, wait=1) for address in host.addresses}


def test_strict_reverse_path_filters_that_use_marks(lab: Lab) -> None:
    """`wg-quick` sets src_valid_mark for all interfaces."""
    (host,) = lab.cluster(1)
    client, web = outside_client(lab), backend(host, "web")
    host.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1", "net.ipv4.conf.all.src_valid_mark=1")
    with Echo(web, 443):
        publish([host], "443", "web")
        wait_until(lambda: is_allowed(client, host.address, 443), what="the port responds")


def test_the_sysctl_for_local_clients_is_restored(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    with Echo(backend(host, "web"), 443):
        publish([host], "443", "web")
        assert is_allowed(host, "127.0.0.1", 443)
        host.run("sysctl", "-qw", "net.ipv4.conf.tulle.route_localnet=0")
        assert is_allowed(host, "127.0.0.1", 443)


def test_source_routing_and_clients_in_the_container_range(lab: Lab) -> None:
    (host,) = lab.cluster(1)
    providers = [host.container(f"provider{number}") for number in (1, 2)]
    for number, provider in enumerate(providers, 1):  # the client has the same address behind both
        host.ip(
            f"link add up{number} up type veth peer name eth0 netns {provider.name}",
            f"address add 192.168.{number}.2/24 dev up{number}",
        )
        provider.ip(
            "link set eth0 up",
            f"address add 192.168.{number}.1/24 dev eth0",
            "address add 198.51.100.7/32 dev lo",
            f"route replace 192.168.{number}.2 dev eth0 src 198.51.100.7",
        )
    host.ip("route add default via 192.168.1.1", "route add default via 192.168.2.1 table 2")
    host.tulle("network", "create", "shop", "--subnet", "10.61.0.0/24")
    web, shop = backend(host, "web"), host.container("shop")
    host.attach(shop, "--hostname", "shop", "--network", "shop")
    publish([host], "443", "web")
    publish([host], "8443", "shop.shop")
    host.ip("rule add from 192.168.2.2 table 2")
    with Echo(web, 443):
        for number, provider in enumerate(providers, 1):
            assert is_allowed(provider, f"192.168.{number}.2", 443)

    providers[0].ip("address add 10.45.7.9/32 dev lo", "route replace 192.168.1.2 dev eth0 src 10.45.7.9")
    for box, port, seen_as in ((web, 443, "169.254.53.54"), (shop, 8443, "10.45.7.9")):
        with listening(box, port) as server, providers[0].socket(kind=socket.SOCK_STREAM) as end:
            end.connect(("192.168.1.2", port))
            inside, sender = server.accept()
            with inside:
                assert (sender[0], passes(inside, end)) == (seen_as, True)

    host.tulle("cluster", "leave", "--force")
    host.wait_for_exit()
    assert "fwmark" not in host.run("ip", "rule").stdout
    assert "from 192.168.2.2 lookup 2" in host.run("ip", "rule").stdout
    assert "tulle" not in host.run("nft", "list", "tables").stdout


def test_a_default_route_through_an_exposed_host_applies_to_tcp(lab: Lab) -> None:
    office, cloud = lab.cluster(2)
    printer, box = office.container("printer"), cloud.container("box")
    office.ip(
        f"link add lan up type veth peer name eth0 netns {printer.name}", "address add 192.168.8.1/24 dev lan"
    )
    printer.ip("address add 192.168.8.2/24 dev eth0", "link set eth0 up")
    cloud.attach(box, "--hostname", "box")
    box.ip(f"route replace default via {office.tulle('daemon', 'expose').partition('/')[0]}")
    with Echo(printer, 631), Echo(box, 443):
        assert is_allowed(box, "192.168.8.2", 631)
        assert is_allowed(box, "192.168.8.2", 631, udp=True)
        publish([cloud], "443", "box")
        assert is_allowed(outside_client(lab), cloud.address, 443)
