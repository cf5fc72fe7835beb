"""Containers of Docker have IPv6 addresses, on networks with and without IPv6 in the engine."""

import re
from collections.abc import Generator
from ipaddress import IPv4Address, IPv6Address

import pytest

from lab import Container, Lab, Mode, run, wait_until
from lab.engines import Engine, joined_engines
from tulle.networks.ipv6 import with_prefix

pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)

DEFAULT_SUBNET = "--ipalloc-default-subnet", "10.32.0.0/16"


@pytest.fixture(scope="module")
def engine_and_far() -> Generator[tuple[Engine, Container]]:
    """An engine, and a container on another host."""
    with Lab() as lab:
        (engine,) = joined_engines(lab, 1, *DEFAULT_SUBNET)
        other = lab.host()
        other.launch(*DEFAULT_SUBNET, engine.host)
        lab.wait_connected([engine.host, other])
        far = other.container("far")
        other.attach(far)
        yield engine, far


def place(engine: Engine, name: str, network: str) -> tuple[IPv4Address, str]:
    """Both addresses that Docker shows."""
    shown = engine.inspect(name)["NetworkSettings"]["Networks"][network]
    return IPv4Address(shown["IPAddress"]), shown["GlobalIPv6Address"]


def addresses(engine: Engine, name: str) -> set[IPv6Address]:
    """All IPv6 addresses in a container."""
    shown = engine.inside(name, "ip", "-6", "address", "show", "scope", "global")
    return set(map(IPv6Address, re.findall(r"inet6 ([0-9a-f:]+)/", shown)))


def test_no_network_needs_ipv6_in_the_engine(engine_and_far: tuple[Engine, Container]) -> None:
    engine, far = engine_and_far
    engine.run("plain", options=["--network", "tulle"])
    ipv4, shown = place(engine, "plain", "tulle")
    assert shown == ""
    wait_until(
        lambda: addresses(engine, "plain") == {with_prefix(ipv4)}, what="the container has the address"
    )
    wait_until(lambda: far.resolve_ipv6("plain") == [with_prefix(ipv4)], what="its name has the address")
    assert far.pings(with_prefix(ipv4))
    engine.docker("restart", "plain")
    again = place(engine, "plain", "tulle")[0]
    wait_until(lambda: far.resolve_ipv6("plain") == [with_prefix(again)], what="it has one again")


def test_names_have_no_ipv6_address_that_a_container_lacks(engine_and_far: tuple[Engine, Container]) -> None:
    """It depends on the engine whether this setting comes before or after tulle's."""
    engine, far = engine_and_far
    engine.run("off", options=["--network", "tulle", "--sysctl", "net.ipv6.conf.all.disable_ipv6=1"])
    wait_until(lambda: engine.host.knows("off"))
    wait_until(lambda: set(far.resolve_ipv6("off")) == addresses(engine, "off"), what="the right answer")


def test_docker_shows_the_addresses_on_networks_with_ipv6(engine_and_far: tuple[Engine, Container]) -> None:
    engine, far = engine_and_far
    ours = ("--ipv6", "-d", "tulle", "--ipam-driver", "tulle")
    subnets = ("--subnet", "10.32.0.0/16", "--subnet", "fd74:756c:6c65::10.32.0.0/112")
    engine.docker("network", "create", *ours, *subnets, "six")
    names = [f"six{number}" for number in range(4)]
    started = [
        engine.start_docker(
            "run", "-d", "--name", name, "--network", "six", engine.image, "sleep", "infinity"
        )
        for name in names
    ]
    assert [process.wait(180) for process in started] == [0] * 4
    for name in names:
        ipv4, shown = place(engine, name, "six")
        assert shown == str(with_prefix(ipv4))
        assert addresses(engine, name) == {with_prefix(ipv4)}
        assert far.pings(shown)
    engine.run("attached")  # Docker refuses an address whose subnet has a route already
    engine.host.tulle("container", "attach", "attached")
    engine.docker("network", "connect", "six", "attached")
    assert far.pings(place(engine, "attached", "six")[1])
    wrong = ("--network", "six", "--ip", "10.32.9.9", "--ip6", "fd74:756c:6c65::10.32.9.8")
    refused = engine.docker("run", "--rm", *wrong, engine.image, "true", check=False)
    assert "the container with 10.32.9.9 has the IPv6 address fd74:756c:6c65::a20:909" in refused.stderr
    wrong = ("--subnet", "10.33.0.0/24", "--subnet", "fd00:9::/64")
    refused = engine.docker("network", "create", *ours, *wrong, "seven", check=False)
    assert "leave the --subnet fd00:9::/64 out" in refused.stderr


def test_an_isolated_network_can_have_ipv6_in_the_engine(engine_and_far: tuple[Engine, Container]) -> None:
    """The address that Docker shows is the container's own, and ``--ip6`` adds one from the subnet."""
    engine, far = engine_and_far
    subnets = ("--subnet", "10.99.7.0/24", "--subnet", "fd00:7::/64")
    as_compose = "--label", "com.docker.compose.project=shop"
    engine.docker("network", "create", "--ipv6", "-d", "tulle", *subnets, *as_compose, "shop")
    engine.run("db", options=["--network", "shop", "--ip6", "fd00:7::41"])
    engine.run("app", options=["--network", "shop"])
    ipv4, shown = place(engine, "app", "shop")
    assert shown == str(with_prefix(ipv4))
    ipv4, shown = place(engine, "db", "shop")
    assert shown == "fd00:7::41"
    wait_until(lambda: addresses(engine, "db") == {with_prefix(ipv4), IPv6Address(shown)})
    for target in (with_prefix(ipv4), shown):
        wait_until(lambda at=target: engine.inside("app", "ping", "-c1", "-w5", str(at)), what=str(target))  # type: ignore[misc]
    assert far.resolve_ipv6("db.shop.tulle.internal") == []


def test_ipv6_stays_off_at_one_interface(engine_and_far: tuple[Engine, Container]) -> None:
    engine, _ = engine_and_far
    engine.docker("network", "create", "-d", "tulle", "later")
    engine.run("half", options=["--network", "tulle", "--sysctl", "net.ipv6.conf.eth0.disable_ipv6=1"])
    engine.docker("network", "connect", "later", "half")
    wait_until(lambda: addresses(engine, "half") == {with_prefix(place(engine, "half", "later")[0])})


def test_ipv6_clients_of_ports_keep_their_address(engine_and_far: tuple[Engine, Container]) -> None:
    """Even without a daemon. Allow rules do not apply to ``ports``, so they must not block these clients."""
    engine, _ = engine_and_far
    host = engine.host
    client = host.lab.container("client")
    host.lab.switch.plug(client, "eth0", "pclient")
    client.ip("address add fd99::53/64 dev eth0 nodad")
    host.ip("address add fd99::1/64 dev eth0 nodad")

    def seen_as() -> str:
        fetch = "busybox", "timeout", "5", "wget", "-qO-", "http://[fd99::1]:8025/cgi-bin/who"
        return client.run(*fetch, check=False).stdout.strip()

    subnets = "--subnet", "172.30.0.0/24", "--subnet", "fd01:25::/64"  # the proxy appears as the gateway
    engine.docker("network", "create", "-d", "tulle", "--ipv6", *subnets, "mail")
    script = (
        r"mkdir /cgi-bin; printf '#!/bin/sh\necho; echo $REMOTE_ADDR' >/cgi-bin/who; chmod +x /cgi-bin/who"
    )
    engine.run(
        "mail", "sh", "-c", f"{script}; exec httpd -f -h /", options=["--network", "mail", "-p", "8025:80"]
    )
    wait_until(lambda: seen_as() == "[fd99::53]")
    host.stop()
    assert seen_as() == "[fd99::53]"
    host.launch(*DEFAULT_SUBNET)
    assert seen_as() == "[fd99::53]"
    wait_until(lambda: host.tulle("policy", "add", "mail", "web") is not None)
    assert seen_as() == "", "neither tulle nor Docker's proxy serves the client"
    host.tulle("policy", "add", "mail", "outside:80/tcp")
    wait_until(lambda: seen_as() == "[fd99::53]")
    engine.docker("rm", "--force", "mail")
    wait_until(lambda: "tulle-ports-docker" not in host.run("nft", "list", "tables").stdout)


def test_the_next_daemon_completes_an_interrupted_start(engine_and_far: tuple[Engine, Container]) -> None:
    """A daemon that is killed after Docker's last request leaves the interface as Docker has set it up."""
    engine, far = engine_and_far
    names = "interrupted", "untouched"
    for name in names:
        engine.run(name, options=["--network", "tulle"])
        wait_until(lambda name=name: far.resolve_ipv6(name))
    engine.host.kill()
    for name in names:
        inside = "nsenter", f"--net=/proc/{engine.pid(name)}/ns/net"
        run([*inside, "sysctl", "-w", "net.ipv6.conf.eth0.disable_ipv6=1"])
        if name == "interrupted":
            run([*inside, "ip", "neighbour", "flush", "dev", "eth0", "nud", "permanent"])
    engine.host.relaunch()
    expected = with_prefix(place(engine, "interrupted", "tulle")[0])
    wait_until(lambda: addresses(engine, "interrupted") == {expected}, what="the container has IPv6")
    wait_until(lambda: far.resolve_ipv6("interrupted") == [expected], what="its name has the address")
    assert addresses(engine, "untouched") == set()
