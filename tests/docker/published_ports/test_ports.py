"""Docker's ``ports``, and a container's host: on a tulle network, and on a bridge."""

import socket
from collections.abc import Generator
from contextlib import ExitStack
from ipaddress import IPv4Interface

import pytest
from port_containers import reaches_unpublished_port, wait_served

from e2e.user_space_hosts import WITHOUT_BPF
from lab import Lab, wait_until
from lab.engines import Engine, engines, joined_engines
from lab.namespace import Namespace
from testlib.boxes import TCP, UDP, Box, exchange, start
from tulle.host.netlink.own_interfaces import DEFAULT_RESOLVER

KILL_SWITCH = """table inet vpn {
  chain in { type filter hook input priority 0; policy drop; iifname "eth0" ip daddr %s accept; }
  chain out { type filter hook output priority 0; policy drop; oifname "eth0" accept; }
}"""


@pytest.fixture(scope="module")
def pair() -> Generator[list[Engine]]:
    """The tests use the second host. The first one is its router and its external client."""
    with Lab() as lab:
        first, second = joined_engines(lab, 2)
        second.host.ip(f"route add default via {first.host.address}")
        first.docker("network", "create", "-d", "tulle", "--subnet", "172.29.1.0/24", "overlaid")
        second.wait_network("overlaid")
        second.docker("network", "create", "bridged")
        yield [first, second]


@pytest.fixture(scope="module")
def client(pair: list[Engine]) -> Namespace:
    return pair[0].host


@pytest.fixture(scope="module")
def boxes(pair: list[Engine]) -> dict[str, Box]:
    options = "-p", "80", "-p", "81/udp", "-p", "127.0.0.1::82", "--sysctl", "net.ipv4.conf.all.rp_filter=1"
    ranges = {"bridged": "7000-7001:90-91", "overlaid": "7100-7101:90-91"}
    return {name: start(pair[1], name, *options, "-p", ports) for name, ports in ranges.items()}


@pytest.fixture(params=["bridged", "overlaid"])
def box(boxes: dict[str, Box], request: pytest.FixtureRequest) -> Box:
    return boxes[request.param]


def test_external_clients_arrive_at_the_containers_own_address(box: Box, client: Namespace) -> None:
    wait_served(box, client)
    assert f"0.0.0.0:{box.published(80)}" in box.engine.docker("port", box.name).stdout
    assert f"src {box.address()}" in box.engine.inside(box.name, "ip", "route", "get", "192.0.2.1")


def test_local_clients(box: Box, boxes: dict[str, Box], client: Namespace) -> None:
    for local in (box.engine.host, *boxes.values()):
        wait_until(lambda local=local: box.sees(local), what=f"{local} is served")
    wait_until(lambda: box.sees(box.engine.host, 81, UDP, at="127.0.0.1"))
    proxy = wait_until(lambda: box.sees(box.engine.host, 82, at="127.0.0.1"))
    wait_until(lambda: exchange(box, (proxy, 98), box.engine.host, ("", 98)), what="it calls its client back")
    assert not box.sees(client, 82)


def test_a_local_proxy_appears_as_the_gateway_of_the_network(box: Box) -> None:
    subnet = IPv4Interface(box.ip("-4 -o address show eth0").split()[3]).network
    assert wait_until(lambda: box.sees(box)) == str(subnet[1])
    assert wait_until(lambda: box.sees(box.engine.host, 81, UDP, at="127.0.0.1")) == str(subnet[1])


def test_the_qdiscs_of_eth0_apply(box: Box, client: Namespace) -> None:
    box.tc("qdisc add dev eth0 ingress")
    box.tc("qdisc add dev eth0 root pfifo limit 100")
    wait_served(box, client)
    box.tc("qdisc change dev eth0 root pfifo limit 0")
    seen = box.sees(client)
    box.tc("qdisc delete dev eth0 root")
    box.tc("qdisc delete dev eth0 ingress")
    assert not seen


@pytest.mark.parametrize("change", ["delete", "precede"])
def test_ports_survive_other_tools_on_the_host_side_veth(
    pair: list[Engine], client: Namespace, change: str
) -> None:
    box = start(pair[1], "tulle", "-p", "80", "-p", "81/udp", "-p", "91")
    try:
        wait_served(box, client)
        veth = "te" + box.engine.inspect(box.name)["NetworkSettings"]["Networks"]["tulle"]["EndpointID"][:12]
        commands = {
            "delete": f"tc qdisc delete dev {veth} clsact",
            "precede": f"tc filter add dev {veth} ingress prio 1 u32 match u32 0 0 flowid 1:1",
        }
        box.tc("qdisc add dev eth0 root pfifo limit 100")
        box.engine.host.run(*commands[change].split())
        if change == "precede":
            wait_until(lambda: "bypass its qdisc pfifo" in " ".join(box.engine.host.tulle("status").split()))
        wait_served(box, client)
    finally:
        box.engine.docker("rm", "--force", box.name)


@pytest.mark.parametrize(("network", "ports"), [("bridged", True), ("overlaid", True), ("overlaid", False)])
def test_eth0_goes_down_and_up(pair: list[Engine], client: Namespace, network: str, ports: bool) -> None:
    """Only the default route is lost."""
    box = Box(pair[1], "flapping")
    box.engine.run(box.name, options=["--network", network, *(["-p", "80"] if ports else [])])
    try:
        wait_until(lambda: box.default_interfaces() == ["eth0"])
        gateway = box.ip("route show default").split()[2]
        box.ip("link set eth0 down")
        box.ip("link set eth0 up")
        wait_until(lambda: exchange(box, (gateway, 99), box.engine.host, ("", 99)) == box.address(network))
        assert not box.default_interfaces()
        box.ip(f"route add default via {gateway}")
        assert box.default_interfaces() == ["eth0"]
        wait_until(lambda: exchange(box, (str(client.address), 99), client, ("", 99)), what="egress")
        if ports:
            wait_until(lambda: box.sees(client, on=network))
    finally:
        box.engine.docker("rm", "--force", box.name)


def test_the_gateway_returns_to_the_first_network_after_down_and_up(pair: list[Engine]) -> None:
    box = Box(pair[1], "twice")
    box.engine.run(box.name, options=["--network", "overlaid"])
    try:
        box.engine.docker("network", "connect", "tulle", box.name)
        wait_until(lambda: box.default_interfaces() == ["eth0"])
        box.ip("link set eth0 down")
        box.ip("link set eth0 up")
        wait_until(lambda: "dev eth0" in box.ip(f"route get {DEFAULT_RESOLVER}"), what="eth0 has the gateway")
        box.ip(f"route add default via {DEFAULT_RESOLVER}")
        assert box.default_interfaces() == ["eth0"]
    finally:
        box.engine.docker("rm", "--force", box.name)


def test_the_firewall_of_a_vpn_client_admits_only_eth0(box: Box, client: Namespace) -> None:
    box.nft(KILL_SWITCH % box.address())
    wait_served(box, client)
    box.nft("delete table inet vpn")


@pytest.mark.parametrize("network", ["bridged", "tulle"])
def test_a_failed_vpn_leaves_no_default_route(pair: list[Engine], network: str) -> None:
    box = Box(pair[1], "vpn")
    box.engine.run(box.name, options=["--network", network, "-p", "80"])
    try:
        wait_until(lambda: box.default_interfaces() == ["eth0"])
        box.ip("link add vpn0 up type veth")
        box.ip("route replace default dev vpn0")
        box.ip("link delete vpn0")
        assert not box.default_interfaces()
        box.engine.docker("network", "connect", "overlaid", box.name)  # it takes over from "tulle"
        wait_until(lambda: box.sees(box.engine.host, at="127.0.0.1", on=min(network, "overlaid")))
        assert not box.default_interfaces()
    finally:
        box.engine.docker("rm", "--force", box.name)


def test_docker_user_applies(box: Box, client: Namespace) -> None:
    rule = "DOCKER-USER", "-i", "eth0", "-p", "tcp", "--dport", "80", "-j", "REJECT"
    box.engine.host.run("iptables", "-I", *rule)
    seen = box.sees(client)
    box.engine.host.run("iptables", "-D", *rule)
    assert not seen


@pytest.mark.gate
def test_docker_user_applies_to_its_address(box: Box, client: Namespace) -> None:
    """First a ban, and then the rules of ufw-docker."""
    host, address = box.engine.host, box.address()
    with ExitStack() as undo:

        def insert(rule: str) -> None:
            host.run("iptables", "-I", "DOCKER-USER", *rule.split())
            undo.callback(host.run, "iptables", "-D", "DOCKER-USER", *rule.split())

        insert(f"-d {address} -p tcp --dport 80 -j REJECT --reject-with tcp-reset")
        wait_until(lambda: not box.sees(client))
        wait_until(lambda: box.sees(client, 91))
        for private in ("10.0.0.0/8", "172.16.0.0/12"):
            insert(f"-i eth0 -d {private} -j REJECT")
        assert not box.sees(client, 91)
        insert(f"-d {address} -j RETURN")
        wait_served(box, client)
    wait_until(lambda: "Docker ports" not in host.run("iptables", "-S").stdout)
    wait_served(box, client)


def test_status_explains_closed_ports_without_ip_forward(boxes: dict[str, Box], client: Namespace) -> None:
    box = boxes["overlaid"]
    box.engine.host.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    try:
        wait_until(lambda: "net.ipv4.ip_forward is 0" in box.engine.host.view("status"))
    finally:
        box.engine.host.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    wait_served(box, client)


def test_the_host_and_its_container_reach_each_other(box: Box, boxes: dict[str, Box]) -> None:
    host = box.engine.host
    for kind in (TCP, UDP):
        wait_until(lambda kind=kind: exchange(host, (box.address(), 99), box, ("", 99), kind))
    gateway = box.engine.inside(box.name, "ip", "route").split()[2]
    assert wait_until(lambda: exchange(box, (gateway, 99), host, ("", 99))) == box.address()
    for server in boxes.values():
        wait_until(lambda server=server: server.sees(box, at=gateway))


def test_the_limits_of_host_access(boxes: dict[str, Box], client: Namespace) -> None:
    box = boxes["overlaid"]
    host, target = box.engine.host, (box.address(), 80)

    def is_reached() -> bool:
        return bool(exchange(host, target, box, target))

    host.ip("route delete default")
    wait_until(is_reached)
    host.ip(f"route add default via {client.address}", "route add 172.29.1.0/24 dev eth0")
    wait_until(lambda: not is_reached(), what="the host's own route takes precedence")
    host.ip("route delete 172.29.1.0/24")
    wait_until(is_reached)
    assert "reaches its own containers" in wait_until(lambda: host.tulle("trace", host.short, box.name))
    host.tulle("policy", "add", box.name, "nobody-else")
    wait_until(lambda: not is_reached(), what="policy applies")
    wait_until(lambda: not box.sees(client), what="policy applies to the clients of its ports")
    host.tulle("policy", "reset", box.name)
    wait_served(box, client)


def test_the_default_gateway_offers_no_more_than_the_host(boxes: dict[str, Box]) -> None:
    engine, gateway = boxes["overlaid"].engine, str(DEFAULT_RESOLVER)
    with_ports = boxes["overlaid"].ip("route show default").split()[2]
    for target in ((gateway, 6783), (gateway, 6753), (with_ports, 6783)):
        with pytest.raises(TimeoutError):
            boxes["overlaid"].inside(lambda target=target: socket.create_connection(target, 0.5))
    engine.docker("network", "create", "-d", "tulle", "--internal", "inner")
    engine.run("inner", options=["--network", "inner"])
    assert not exchange(Box(engine, "inner"), (gateway, 99), engine.host, ("", 99))
    assert not boxes["bridged"].sees(Box(engine, "inner"), at=gateway)
    engine.run("hermit", options=["--network", "none"])
    engine.host.tulle("container", "attach", "hermit")
    assert not exchange(Box(engine, "hermit"), (gateway, 99), engine.host, ("", 99))


@pytest.mark.gate
def test_other_networks_cannot_use_its_address_on_gwbridge(boxes: dict[str, Box]) -> None:
    box = boxes["overlaid"]
    box.engine.run("outsider", options=["--network", "tulle"])
    outsider = Box(box.engine, "outsider")
    wait_until(lambda: box.sees(outsider), what="the published port works")
    assert not exchange(outsider, (box.gwbridge_address(), 82), box, ("", 82))


@pytest.mark.gate
def test_gwbridge_serves_only_the_published_ports(boxes: dict[str, Box], client: Namespace) -> None:
    box = boxes["overlaid"]
    wait_served(box, client)
    assert not reaches_unpublished_port(box)
    with (
        box.inside(lambda: socket.create_server(("", 81))),
        box.engine.host.inside(socket.socket) as bound,
    ):
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"docker_gwbridge")
        bound.settimeout(1)
        assert bound.connect_ex((box.address(), 81)) != 0


def test_ports_use_the_network_whose_name_in_docker_is_first(pair: list[Engine], client: Namespace) -> None:
    """Only Docker knows the name of this part of the shared network."""
    engine = pair[1]
    engine.docker(
        "network", "create", "-d", "tulle", "--ipam-driver", "tulle", "--subnet", "10.40.0.0/24", "annex"
    )
    box = start(engine, "annex", "-p", "80", "-p", "81/udp", "-p", "91")
    try:
        engine.docker("network", "connect", "overlaid", "annex")
        engine.docker("restart", "annex")
        wait_served(box, client)
    finally:
        engine.docker("rm", "--force", "annex")
        engine.docker("network", "rm", "annex")


def test_portainer_repeats_the_mac_address_from_a_bridge(boxes: dict[str, Box]) -> None:
    box = boxes["overlaid"]
    mac = box.engine.inspect("bridged")["NetworkSettings"]["Networks"]["bridged"]["MacAddress"]
    box.engine.run("moved", options=["--network", box.name, "--mac-address", mac])
    wait_until(lambda: exchange(Box(box.engine, "moved"), (box.address(), 99), box, ("", 99)))
    wait_until(lambda: f"the MAC address {mac} of moved is ignored" in box.engine.host.view("status"))


def test_ports_behind_a_router_container_are_reported(pair: list[Engine]) -> None:
    engine, addresses = pair[1], ("--subnet", "10.77.0.0/24", "--gateway", "10.77.0.254")
    engine.docker("network", "create", "-d", "tulle", *addresses, "routed")
    engine.run("routed", options=["--network", "routed", "-p", "80"])
    assert not engine.docker("port", "routed").stdout
    wait_until(lambda: "`ports` of routed has no effect" in engine.host.view("status"))
    engine.docker("network", "connect", "bridge", "routed")
    assert engine.docker("port", "routed").stdout
    wait_until(lambda: "`ports` of routed" not in engine.host.view("status"))


def test_a_udp_peer_reaches_the_next_container_with_the_port(pair: list[Engine], client: Namespace) -> None:
    """The server has sent first, as WireGuard and SIP servers do."""
    engine, port = pair[1], 5060

    def serve(name: str, address: str) -> socket.socket:
        engine.run(name, options=["--network", "overlaid", "--ip", address, "-p", f"{port}:{port}/udp"])
        wait_until(lambda: Box(engine, name).default_interfaces() == ["eth0"])
        server = Box(engine, name).inside(lambda: socket.socket(type=UDP))
        server.bind(("", port))
        server.settimeout(0.2)
        return server

    with client.socket() as peer:
        peer.bind((str(client.address), 0))
        with serve("former", "172.29.1.10") as server:
            server.sendto(b"hello", peer.getsockname())
            _, published = peer.recvfrom(10)
        engine.docker("rm", "--force", "former")
        with serve("successor", "172.29.1.11") as server:
            wait_until(lambda: peer.sendto(b"hello", published) and server.recv(10))


def test_a_flushed_firewall_is_restored(boxes: dict[str, Box], client: Namespace) -> None:
    boxes["overlaid"].nft("flush ruleset")
    wait_until(lambda: boxes["overlaid"].sees(client), 90)


def test_gwbridge_takes_none_of_dockers_subnets(boxes: dict[str, Box]) -> None:
    _, network = boxes["overlaid"].engine.api("GET", "/networks/docker_gwbridge")
    assert network["IPAM"]["Config"][0]["Subnet"] == "172.16.212.0/22"


def test_ports_follow_the_networks_even_after_a_crash(boxes: dict[str, Box], client: Namespace) -> None:
    box = boxes["overlaid"]
    engine = box.engine
    engine.host.kill()
    wait_served(box, client)
    engine.docker("network", "connect", "bridged", box.name)
    wait_served(box, client, on="bridged")
    engine.docker("network", "disconnect", "bridged", box.name)
    box.nft("flush table ip tulle-ports")  # the next daemon learns the ports without a join
    engine.host.relaunch()
    wait_served(box, client)
    assert not reaches_unpublished_port(box)
    engine.host.tulle("network", "create", "earlier")
    engine.wait_network("earlier")
    for network in ("earlier", "bridged"):
        engine.docker("network", "connect", network, box.name)
        wait_served(box, client, on=network)
        wait_until(lambda: len(found := box.default_interfaces()) == 1 and found != ["eth0"])
        engine.docker("network", "disconnect", network, box.name)
        wait_until(lambda: box.default_interfaces() == ["eth0"])
        wait_served(box, client)


def test_replies_fit_gwbridge_in_a_cluster_with_jumbo_frames(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1, "--mtu", 8000)
    box, client = start(engine, "tulle", "-p", "81/udp"), lab.host()
    wait_until(lambda: box.sees(client, 81, UDP), what="a reply above 1500 bytes arrives")


def test_later_daemons_report_ports_at_a_second_address(lab: Lab) -> None:
    (engine,) = engines(lab, 1)
    host, client = engine.host, lab.host()
    host.daemon_wrapper = WITHOUT_BPF
    host.launch()
    engine.wait_network()
    engine.run("tulle", options=["--network", "tulle", "-p", "80", "-p", "81/udp"])
    wait_until(lambda: Box(engine, "tulle").sees(client, 81, UDP))
    wait_until(lambda: "use a kernel with eBPF" in host.view("status"))
    for wrapper in (WITHOUT_BPF, ()):
        host.kill()
        host.daemon_wrapper = wrapper
        host.launch()
        wait_until(lambda: "0.0.0.0, or restart it" in host.view("status"))
    engine.docker("restart", "tulle")
    wait_until(lambda: Box(engine, "tulle").sees(client))
    wait_until(lambda: "second address" not in host.view("status"))


def test_a_container_calls_its_hosts_published_port_from_one_address(pair: list[Engine]) -> None:
    """The host sends an ICMP redirect for some of these connections, which must not count as its own."""
    engine = pair[1]
    engine.docker("network", "create", "-d", "tulle", "hairpin")
    server = start(engine, "hairpin", "--label", "tulle.publish=8443:80")
    engine.run("caller", options=["--network", "hairpin"])
    caller, target = Box(engine, "caller"), (str(engine.host.address), 8443)
    seen = {wait_until(lambda: exchange(caller, target, server, ("", 80))) for _ in range(12)}
    assert seen == {str(DEFAULT_RESOLVER)}
