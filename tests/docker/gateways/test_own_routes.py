"""A container that routes through a VPN container: its packets follow that route, but replies return."""

import socket
from collections.abc import Generator
from contextlib import ExitStack
from ipaddress import IPv4Address

import pytest

from lab import Lab, Mode, wait_until
from lab.engines import Engine, joined_engines
from lab.namespace import Namespace
from lab.reachability import ProcessNamespace
from tulle.networks.ipv6 import with_prefix

TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
OUTSIDE = "10.99.0.53", "2001:db8:7::53"
HOST_6 = "2001:db8:7::1"
SERVER_PORT = 50051
"""In the ephemeral range, like the source ports of outbound connections."""
MASQUERADE = """table inet vpn {
  chain out { type nat hook postrouting priority 100; masquerade; }
  chain kill_switch { type filter hook forward priority 0; }
}"""


class Site:
    """A host with the networks ``front`` and ``back``, and its router, which is also the external client."""

    def __init__(self, lab: Lab) -> None:
        self.outside = lab.container("outside")
        lab.switch.plug(self.outside, "eth0", "poutside")
        self.outside.ip(
            f"address add {OUTSIDE[0]}/24 dev eth0", f"address add {OUTSIDE[1]}/64 dev eth0 nodad"
        )
        (self.engine,) = joined_engines(lab, 1)
        self.engine.host.ip(f"address add {HOST_6}/64 dev eth0 nodad")
        self.engine.host.ip(*(f"route add default via {router}" for router in OUTSIDE))
        for network in ("front", "back", "admin", "zone"):
            self.engine.docker("network", "create", "--driver", "tulle", network)
        self.engine.docker("network", "create", "a-bridge")  # Docker gives it the default route

    def start(self, name: str, network: str, *options: str) -> Namespace:
        self.engine.run(name, options=["--network", network, "--stop-timeout", "0", *options])
        container = ProcessNamespace(name, self.engine.pid(name))
        wait_until(lambda: len(self.egress(container)) == 4, what=f"{name} has egress")
        return container

    def egress(self, container: Namespace, port: int = 0) -> set[tuple[str, int]]:
        """The external addresses and protocols that the container reaches from this source port."""
        ways = ((address, kind) for address in OUTSIDE for kind in (TCP, UDP))
        return {(at, kind) for at, kind in ways if responds(container, at, self.outside, 8000, kind, port)}

    def route_through_vpn(self, container: Namespace, network: str) -> Namespace:
        vpn = self.start("vpn", network)
        vpn.nft(MASQUERADE)
        vpn.run("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
        vpn.run("sysctl", "-qw", *(f"net.ipv4.conf.{link}.send_redirects=0" for link in ("all", "eth0")))
        address = address_of(self.engine, "vpn", network)
        for version, router in (("-4", address), ("-6", with_prefix(address))):
            container.run("ip", version, "route", "flush", "default")
            container.run("ip", version, "route", "add", "default", "via", str(router))
        return vpn


def address_of(engine: Engine, name: str, network: str) -> IPv4Address:
    return IPv4Address(engine.inspect(name)["NetworkSettings"]["Networks"][network]["IPAddress"])


def responds(
    client: Namespace, address: str, server: Namespace, port: int, kind: int, source_port: int = 0
) -> bool:
    """Whether a request to this address reaches a socket in ``server``, and its reply returns."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with ExitStack() as stack:
        near, far = (
            stack.enter_context(end.inside(lambda: socket.socket(family, kind))) for end in (client, server)
        )
        source = ""
        if source_port:  # a torrent client binds its address too
            with client.inside(lambda: socket.socket(family, UDP)) as probe:
                probe.connect_ex((address, port))
                source = probe.getsockname()[0]
        for end, own, bound in ((far, "", port), (near, source, source_port)):
            end.settimeout(1)
            end.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if bound:
                end.bind((own, bound))
        if kind == TCP:
            far.listen()
        try:
            near.connect((address, port))
            if kind == TCP:
                stack.enter_context(far.accept()[0]).send(b"reply")
            else:
                near.send(b"request")
                far.sendto(b"reply", far.recvfrom(16)[1])
            return near.recv(16) == b"reply"
        except OSError:
            return False


def route_from(container: Namespace, address: str, port: int = SERVER_PORT) -> str:
    flow = OUTSIDE[":" in address], "from", address, "ipproto", "tcp", "sport", str(port)
    return container.run("ip", "route", "get", *flow).stdout


def misrouted(container: Namespace) -> list[str]:
    """The routes from its tulle addresses to an external client that use another address's interface."""
    routes = []
    tulle_links = container.run("ip", "neighbour", "show", "169.254.53.53", "nud", "permanent").stdout.split()
    for line in container.run("ip", "-o", "address", "show", "scope", "global").stdout.splitlines():
        _, link, _, address = line.partition("/")[0].split()
        found = (route_from(container, address, port) for port in (80, SERVER_PORT) if link in tulle_links)
        routes += [route for route in found if f" dev {link} " not in route]
    return routes


def close_kill_switch(vpn: Namespace) -> None:
    vpn.nft("add rule inet vpn kill_switch drop")


@pytest.fixture(scope="module")
def shared_site() -> Generator[Site]:
    with Lab(mode=Mode.ALWAYS_IPV6) as lab:
        yield Site(lab)


@pytest.fixture
def site(shared_site: Site) -> Generator[Site]:
    yield shared_site
    shared_site.engine.docker("rm", "--force", "app", "vpn", check=False)


@pytest.mark.gate
@pytest.mark.parametrize("network", ["front", "tulle"])
@pytest.mark.parametrize("publishing", ["--publish={}", "--label=tulle.publish={}"])
def test_the_kill_switch_stops_all_but_replies(site: Site, network: str, publishing: str) -> None:
    ports = [f"{SERVER_PORT}:{SERVER_PORT}/{protocol}" for protocol in ("tcp", "udp")]
    options = map(publishing.format, [",".join(ports)] if "label" in publishing else ports)
    app = site.start("app", network, "--cap-add=NET_ADMIN", *options)
    vpn = site.route_through_vpn(app, network)
    wait_until(lambda: len(site.egress(app)) == 4, what="the VPN container forwards")
    close_kill_switch(vpn)
    assert not site.egress(app)
    assert not site.egress(app, port=6881), "as a torrent client does"
    for address in (str(site.engine.host.address), HOST_6):
        for kind in (TCP, UDP):
            wait_until(
                lambda at=address, kind=kind: responds(site.outside, at, app, SERVER_PORT, kind),
                what=f"replies over {kind!r} return through {address}",
            )
    assert not site.egress(app, port=SERVER_PORT), "even if it publishes that port"


@pytest.mark.gate
@pytest.mark.parametrize("network", ["front", "back"])
def test_either_of_two_networks_can_have_the_vpn_container(site: Site, network: str) -> None:
    app = site.start("app", "front")
    site.engine.docker("network", "connect", "back", "app")
    back = with_prefix(address_of(site.engine, "app", "back"))
    wait_until(lambda: f"from {back} " in app.run("ip", "-6", "rule").stdout, what="the link is complete")
    vpn = site.route_through_vpn(app, network)
    wait_until(lambda: len(site.egress(app)) == 4, what="the VPN container forwards")
    close_kill_switch(vpn)
    assert not site.egress(app)
    assert not site.egress(app, port=6881), "as a torrent client does"
    bound = [str(address_of(site.engine, "app", name)) for name in ("front", "back")]
    wait_until(
        lambda: all(" via 169.254." not in route_from(app, address) for address in bound),
        what="sockets that bind either address use the VPN",
    )
    site.engine.docker("network", "connect", "zone", "app")  # tulle updates its rules
    wait_until(lambda: "169.254.53.53 dev eth2" in app.run("ip", "neighbour").stdout)
    assert all(" via 169.254." not in route_from(app, address) for address in bound)


def test_a_router_with_a_tunnel_address_masquerades_to_its_tulle_address(site: Site) -> None:
    """As a WireGuard server does for its clients."""
    app = site.start("app", "front")
    vpn = site.route_through_vpn(app, "front")
    vpn.run("ip", "tuntap", "add", "tun0", "mode", "tun")
    vpn.run("sysctl", "-qw", "net.ipv6.conf.tun0.disable_ipv6=0")
    vpn.run("ip", "address", "add", "fd42::1/64", "dev", "tun0", "nodad")
    wait_until(lambda: len(site.egress(app)) == 4, what="the VPN container forwards")


@pytest.mark.gate
def test_a_socket_that_binds_the_tulle_address_uses_the_containers_tunnel(site: Site) -> None:
    app = site.start("app", "front", "--publish=8080:80")
    for command in ("tuntap add tun0 mode tun", "link set tun0 up", "route replace default dev tun0"):
        app.run("ip", *command.split())
    own = str(address_of(site.engine, "app", "front"))
    wait_until(lambda: " dev tun0 " in route_from(app, own))
    assert " dev eth0 " in route_from(app, own, 80), "replies return"


def test_an_attached_container_follows_a_vpn_container_on_its_bridge(site: Site) -> None:
    app = site.start("app", "front")
    site.engine.docker("network", "connect", "a-bridge", "app")
    site.engine.docker("network", "disconnect", "front", "app")
    own = site.engine.host.tulle("container", "attach", "app").strip()
    assert " dev tulle0 " in route_from(app, own)
    router = address_of(site.engine, "app", "a-bridge") + 1
    app.run("ip", "route", "replace", "default", "via", str(router))
    wait_until(lambda: f" via {router} " in route_from(app, own))


@pytest.mark.parametrize("options", [(), ("--publish=8080:80",)])
def test_replies_keep_their_interface_when_the_default_route_moves(site: Site, options: list[str]) -> None:
    app = site.start("app", "front", *options)
    steps = "connect back", "connect admin", "connect a-bridge", "disconnect a-bridge", "disconnect admin"
    for step in (*steps, "disconnect back", "connect a-bridge"):
        site.engine.docker("network", *step.split(), "app")
        wait_until(lambda: not misrouted(app), what=f"replies keep their interface after {step}")


def test_a_container_with_ports_gets_egress_when_it_leaves_the_vpn_containers_network(site: Site) -> None:
    """Docker calls the driver before it removes the interface. On a busy host, tulle is done first."""
    app = site.start("app", "front", "--publish=8080:80")
    close_kill_switch(site.route_through_vpn(app, "front"))
    site.engine.docker("network", "connect", "zone", "app")
    # The kernel now prefers any other default route with the same metric.
    vpn_address = str(address_of(site.engine, "vpn", "front"))
    app.run("ip", "neighbour", "replace", vpn_address, "dev", "eth0", "nud", "failed")
    front = site.engine.inspect("app")["NetworkSettings"]["Networks"]["front"]
    site.engine.call_driver(
        "NetworkDriver.Leave", NetworkID=front["NetworkID"], EndpointID=front["EndpointID"]
    )
    assert not site.egress(app), "its own route applies as long as the interface exists"
    site.engine.docker("network", "disconnect", "front", "app")
    wait_until(lambda: len(site.egress(app)) == 4, what="the other network gives egress")
