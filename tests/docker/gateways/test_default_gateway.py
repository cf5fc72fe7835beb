"""Egress from tulle networks with real engines: through the host, and not to other networks' containers."""

import contextlib
import http.client
from collections.abc import Generator
from ipaddress import IPv4Address

import pytest

from lab import Lab, Mode, wait_until
from lab.engines import IMAGE, Engine, engines, joined_engines
from tulle.host.netlink.own_interfaces import RESOLVER_6

PAGE = "tests of the way out"
OUTSIDE, OUTSIDE_6 = "10.98.0.1", "2001:db8:98::1"
"""Addresses of the second host, to which the first has default routes."""


@pytest.fixture(scope="module")
def pair() -> Generator[list[Engine]]:
    """Two engines; the first host's default gateway is the second, which plays the internet."""
    with Lab(mode=Mode.ALWAYS_IPV6) as made:
        one, two = joined_engines(made, 2, "--ipalloc-default-subnet", "10.32.0.0/16")
        two.host.ip(f"address add {OUTSIDE}/32 dev lo", f"address add {OUTSIDE_6}/128 dev lo")
        two.host.ip("address add 2001:db8:7::2/64 dev eth0 nodad")
        one.host.ip(f"route add default via {two.host.address}")
        one.host.ip("address add 2001:db8:7::1/64 dev eth0 nodad", "route add default via 2001:db8:7::2")
        one.docker("network", "create", "zone")
        for name, *options in (
            ("front", "--subnet", "10.40.1.0/24"),
            ("back", "--subnet", "10.40.2.0/24"),
            ("inner", "--subnet", "10.40.3.0/24", "--internal"),
        ):
            one.docker("network", "create", "-d", "tulle", "--ipam-driver", "tulle", *options, name)
        yield [one, two]


@pytest.fixture
def one(pair: list[Engine]) -> Generator[Engine]:
    yield pair[0]
    for container in pair[0].api("GET", "/containers/json?all=1")[1]:
        pair[0].api("DELETE", f"/containers/{container['Id']}?force=1")


def start(engine: Engine, name: str, network: str, *options: object) -> IPv4Address:
    """A container that serves a page on port 80: its address on the network."""
    serving = f"echo {PAGE} >/page; exec httpd -f -p 80 -h /"
    engine.run(name, "sh", "-c", serving, options=["--network", network, "--stop-timeout", "0", *options])
    return address(engine, name, network)


def address(engine: Engine, name: str, network: str) -> IPv4Address:
    return IPv4Address(engine.inspect(name)["NetworkSettings"]["Networks"][network]["IPAddress"])


def interfaces(engine: Engine, name: str) -> set[str]:
    """All but the loopback."""
    return set(engine.inside(name, "ls", "/sys/class/net").split()) - {"lo"}


def default_route(engine: Engine, name: str) -> str:
    lines = engine.inside(name, "ip", "route").splitlines()
    return next(line for line in lines if line.startswith("default"))


def pings(engine: Engine, name: str, target: object, wait: int = 0) -> bool:
    """Whether the target answers. Where it must not, give seconds to wait for that."""

    def answers() -> bool:
        command = ("ping", "-c1", f"-W{wait or 2}", str(target))
        return "1 packets received" in engine.inside(name, *command, check=False)

    return answers() if wait else wait_until(answers, what=f"{name} reaches {target}")


def reads(engine: Engine, name: str, target: object, wait: int = 30) -> bool:
    """Whether a container gets the page from there."""
    command = ("timeout", wait, "wget", "-qO-", f"http://{target}/page")
    return PAGE in engine.inside(name, *command, check=False)


def is_published(engine: Engine, port: int) -> bool:
    """Whether the page is to be had at a port of the host, by another host."""
    other = next(host for host in engine.host.lab.hosts if host is not engine.host)

    def read() -> bytes:
        connection = http.client.HTTPConnection(str(engine.host.address), port, timeout=10)
        with contextlib.closing(connection):
            connection.request("GET", "/page")
            return connection.getresponse().read()

    with contextlib.suppress(OSError, http.client.HTTPException):
        return PAGE.encode() in other.inside(read)
    return False


def test_containers_have_egress_through_their_only_interface(one: Engine) -> None:
    start(one, "near", "tulle")
    start(one, "deep", "front")
    for name in ("near", "deep"):
        assert interfaces(one, name) == {"eth0"}
        for target in (OUTSIDE, OUTSIDE_6):
            wait_until(lambda at=target, name=name: pings(one, name, at, wait=2), what=f"{name} gets out")
        assert pings(one, name, one.host.address)


def test_attached_containers_have_egress_over_ipv6(one: Engine) -> None:
    """Docker's own network gives them egress over IPv4 only."""
    start(one, "guest", "bridge")
    assert not pings(one, "guest", OUTSIDE_6, wait=1)
    one.host.tulle("container", "attach", "guest")
    assert pings(one, "guest", OUTSIDE_6)
    one.docker("network", "create", "--internal", "closed")
    start(one, "recluse", "closed")
    address = one.host.tulle("container", "attach", "recluse")
    one.run("hermit", options=["--network", "none"])
    one.host.tulle("container", "attach", "hermit")
    for name in ("recluse", "hermit"):
        assert pings(one, name, RESOLVER_6)
        assert not pings(one, name, OUTSIDE_6, wait=1)
    sent = one.docker("exec", "recluse", "ping", "-c", 1, "-W", 1, "-I", address, OUTSIDE, check=False)
    assert sent.returncode, "nor with its address of tulle as the source"


def test_an_internal_network_has_no_egress(one: Engine) -> None:
    start(one, "closed", "inner")
    assert not pings(one, "closed", OUTSIDE, wait=1)
    one.run("sly", options=["--network", "inner", "--cap-add", "NET_ADMIN"])
    one.inside("sly", "ip", "route", "add", "default", "via", "169.254.53.53", "dev", "eth0")
    for target in (OUTSIDE, OUTSIDE_6):
        assert not pings(one, "sly", target, wait=1)


def test_networks_stay_apart_exposed_or_not(one: Engine) -> None:
    front, back, inner = (start(one, f"in-{name}", name) for name in ("front", "back", "inner"))
    others = start(one, "others", "zone")
    for _exposed in (False, True):
        assert not reads(one, "in-front", back, wait=1)
        assert not reads(one, "in-front", inner, wait=1)
        assert not reads(one, "in-back", front, wait=1)
        assert not reads(one, "in-front", others, wait=1)
        one.host.tulle("daemon", "expose", "net:10.40.1.0/24", "net:10.40.2.0/24")
    assert pings(one, "in-front", OUTSIDE)
    one.host.tulle("daemon", "hide", "net:10.40.1.0/24", "net:10.40.2.0/24")


def test_published_ports(one: Engine) -> None:
    """Docker's own bridge publishes them; they are reached from everywhere."""
    start(one, "shop", "tulle", "--publish", "8081:80")
    start(one, "else", "zone", "--publish", "8082:80")
    start(one, "guest", "tulle")
    assert interfaces(one, "shop") == {"eth0", "eth1"}
    assert pings(one, "shop", OUTSIDE)
    for port in (8081, 8082):
        wait_until(lambda port=port: is_published(one, port), what=f"port {port} is published")
        assert reads(one, "guest", f"{one.host.address}:{port}")


@pytest.mark.parametrize("further", ["bridge", "zone"])
def test_a_network_of_dockers_comes_and_goes(one: Engine, further: str) -> None:
    """One of its names is before ours in the alphabet, by which Docker chooses, and one is behind it."""
    start(one, "roamer", "tulle")
    one.docker("network", "connect", further, "roamer")
    assert pings(one, "roamer", OUTSIDE)
    one.docker("network", "disconnect", further, "roamer")
    assert pings(one, "roamer", OUTSIDE)
    one.docker("network", "connect", further, "roamer")
    one.docker("network", "disconnect", "tulle", "roamer")
    assert pings(one, "roamer", OUTSIDE)


@pytest.mark.parametrize("first", ["bridge", "zone"])
def test_connecting_disturbs_neither_ports_nor_connections(one: Engine, first: str) -> None:
    start(one, "shop", first, "--publish", "8083:80")
    wait_until(lambda: is_published(one, 8083), what="the port is published")
    before = default_route(one, "shop")
    one.docker("network", "connect", "tulle", "shop")
    assert default_route(one, "shop") == before
    assert is_published(one, 8083)
    assert pings(one, "shop", OUTSIDE)
    start(one, "guest", "tulle")
    assert reads(one, "guest", address(one, "shop", "tulle"))


def test_egress_works_without_a_daemon_and_after_its_return(one: Engine) -> None:
    start(one, "near", "tulle")
    one.host.kill()
    assert pings(one, "near", OUTSIDE)
    one.host.run("nft", "flush", "table", "inet", "tulle")
    one.host.relaunch()
    wait_until(lambda: pings(one, "near", OUTSIDE, wait=2), what="the way out is back")
    one.host.ip("link del tulle")
    wait_until(lambda: pings(one, "near", OUTSIDE, wait=2), what="the way out leads over the new bridge")
    start(one, "next", "tulle")
    assert interfaces(one, "next") == {"eth0"}
    assert pings(one, "next", OUTSIDE)


def test_egress_survives_a_docker_restart(one: Engine) -> None:
    """It puts its rules before ours; and the names of the world are asked through the host."""
    start(one, "near", "tulle", "--restart", "always")
    one.stop()
    one.start()
    wait_until(lambda: one.inspect("near")["State"]["Running"], what="the container is started again")
    wait_until(lambda: pings(one, "near", OUTSIDE, wait=2), what="the way out is there again")
    near = address(one, "near", "tulle")
    wait_until(lambda: one.host.knows("near") == {near}, what="it has its name again")
    done = one.docker("run", "--rm", "--network", "tulle", IMAGE, "nslookup", "near.tulle.internal")
    assert str(near) in done.stdout


@pytest.mark.gate
def test_docker_still_closes_ports_that_are_not_published(lab: Lab) -> None:
    """It does so if it turns on forwarding itself, even when tulle starts first, as at boot."""
    (engine,) = engines(lab, 1)
    engine.stop()
    engine.host.nft("flush ruleset")
    engine.host.run("sysctl", "-qw", "net.ipv4.ip_forward=0")
    engine.host.launch()
    engine.host.tulle("daemon", "expose")  # it forwards from now on
    engine.start()
    wait_until(lambda: "-P FORWARD DROP" in engine.host.run("iptables", "-S", "FORWARD").stdout)
