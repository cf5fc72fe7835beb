"""The gateways and IP versions of isolated networks, with a real engine."""

from collections.abc import Generator

import pytest

from lab import Host, Lab, Mode, wait_until
from lab.engines import Engine, joined_engines, matching_client
from testlib.problem_codes import provoked
from tulle.problems import Code

pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)

FAR = "198.51.100.1"


@pytest.fixture(scope="module")
def cluster() -> Generator[tuple[Engine, Host]]:
    """A host with an engine, and one without. Each has an internet of its own, whose server names that
    host."""
    with Lab() as lab:
        (engine,) = joined_engines(lab, 1)
        other = lab.host()
        other.launch(engine.host)
        lab.wait_connected([engine.host, other])
        for host in (engine.host, other):
            far = host.container("far")
            host.ip(
                f"link add out type veth peer name eth0 netns {far.name}",
                "address add 192.168.8.1/24 dev out",
                "link set out up",
                "route add default via 192.168.8.7",
            )
            far.ip("address add 192.168.8.7/24 dev eth0", f"address add {FAR}/32 dev lo", "link set eth0 up")
            far.start("busybox", "nc", "-ll", "-p", "80", "-e", "/bin/echo", host.short)
            host.start("busybox", "nc", "-ll", "-p", "7777", "-e", "/bin/echo", host.short)
        yield engine, other


def create(engine: Engine, name: str, *options: str) -> None:
    engine.docker("network", "create", "-d", "tulle", *options, name)


def answer(engine: Engine, container: str, address: str, port: int) -> str:
    """What a server says, as soon as a container reaches it."""
    command = "sh", "-c", f"sleep 0.3 | nc -w 2 {address} {port}"
    return wait_until(lambda: engine.inside(container, *command, check=False), what=f"{address} answers")


def use_gateway(engine: Engine, gateway: Host, network: str) -> None:
    wait_until(
        lambda: (
            engine.host.tulle("gateway", "add", "--internet", gateway.short, "--network", network) is not None
        )
    )


@pytest.mark.smoke("network_settings")
def test_the_gateway_address_is_the_host_of_each_container(cluster: tuple[Engine, Host]) -> None:
    engine, other = cluster
    create(engine, "shop", "--subnet", "172.28.0.0/24", "--gateway", "172.28.0.1")
    use_gateway(engine, other, "shop")
    engine.run("app", options=["--network", "shop"])
    assert answer(engine, "app", "172.28.0.1", 7777) == engine.host.short
    box = other.container("box")
    wait_until(lambda: other.json("network", "inspect", "shop"), what="the other host knows the network")
    assert (
        "the gateway address"
        in other.refuses(
            "container", "attach", "--network", "shop", "172.28.0.1/24", f"netns:{box.name}"
        ).stderr
    )
    engine.docker("rm", "--force", "app")
    wait_until(lambda: "172.28.0.1" not in engine.host.run("ip", "route", "show", "table", "local").stdout)


def test_a_gateway_address_that_no_container_has_is_reported(cluster: tuple[Engine, Host]) -> None:
    engine, _ = cluster
    create(engine, "behind", "--subnet", "172.29.0.0/24", "--gateway", "172.29.0.254")
    engine.run("lost", options=["--network", "behind"])
    assert "the default gateway 172.29.0.254, but no container has this address" in provoked(
        Code.DEFAULT_GATEWAY_MISSING, engine.host.report()
    )
    engine.docker("rm", "--force", "lost")


def test_options_without_an_effect_are_reported(cluster: tuple[Engine, Host]) -> None:
    engine, _ = cluster
    create(engine, "tuned", "--ipam-opt", "colour=red", "--ipam-opt", "com.docker.network.ipam.serial=true")
    engine.docker("network", "create", "--ipam-opt", "colour=red", "local")
    engine.run("opted", options=["--network", "name=local,driver-opt=shape=round"])
    options = "--driver-opt", "tulle.mtu=1200", "--driver-opt", "com.docker.example=1"
    engine.docker("network", "connect", *options, "tuned", "opted")

    def reported() -> list[str]:
        return [line for line in engine.host.view("status").splitlines() if " option '" in line]

    wait_until(lambda: len(reported()) >= 2, what="both options are reported")
    of_network, of_container = reported()
    assert "'colour'" in provoked(Code.SETTING_UNAPPLIED, engine.host.report())
    assert "the IPAM option 'colour' of the network tuned has no effect" in of_network
    assert "the driver option 'tulle.mtu' of opted has no effect" in of_container
    engine.docker("rm", "--force", "opted")
    engine.docker("network", "rm", "tuned", "local")
    wait_until(lambda: not reported(), what="the reports end")


def test_ipv6_cannot_be_turned_off_silently_on_a_part_of_the_shared_network(
    cluster: tuple[Engine, Host],
) -> None:
    engine, _ = cluster
    off = "--opt", "com.docker.network.enable_ipv6=false"
    # With the lab's old client, Docker 28 drops the option.
    command = matching_client(), "network", "create", "-d", "tulle", *off
    for arguments in (["apart"], ["--ipam-driver", "tulle", "--subnet", "10.40.0.0/24", "part"]):
        engine.host.run(*command, *arguments, env=engine.host.environment())
    report = "'com.docker.network.enable_ipv6' of the network {} has no effect"
    wait_until(lambda: report.format("part") in engine.host.view("status"), what="the report")
    assert report.format("apart") not in engine.host.view("status")
    engine.docker("network", "rm", "apart", "part")


@pytest.mark.gate
def test_a_container_on_several_networks_uses_the_egress_gateway(cluster: tuple[Engine, Host]) -> None:
    engine, other = cluster
    create(engine, "backend", "--internal")
    for name in ("frontend", "second"):
        create(engine, name)
        use_gateway(engine, other, name)
    engine.run("web", options=["--network", "backend"])
    for change in ("connect frontend", "connect second", "restart", "disconnect frontend"):
        engine.docker(*(["restart"] if change == "restart" else ["network", *change.split()]), "web")
        assert "default via 169.254.53.53" in engine.inside("web", "ip", "route"), change
        assert answer(engine, "web", FAR, 80) == other.short, change
    engine.docker("network", "disconnect", "second", "web")
    assert "default" not in engine.inside("web", "ip", "route")
    wait_until(
        lambda: "fd74:" in engine.inside("web", "nslookup", "-type=aaaa", "web.backend.tulle.internal.")
    )
    engine.docker("network", "connect", "frontend", "web")
    assert answer(engine, "web", FAR, 80) == other.short, "the internal network has taken the default route"


@pytest.mark.parametrize("attached", [False, True])
def test_a_container_that_turns_ipv6_off_has_no_aaaa_record(
    cluster: tuple[Engine, Host], attached: bool
) -> None:
    engine, _ = cluster
    name = "attached" if attached else "connected"
    network = "none" if attached else "tulle"
    engine.run(name, options=["--network", network, "--sysctl", "net.ipv6.conf.all.disable_ipv6=1"])
    if attached:
        engine.host.tulle("container", "attach", name)
    wait_until(lambda: engine.host.knows(name), what="it has its name")
    interface = "tulle0" if attached else "eth0"
    wait_until(lambda: "inet6" not in engine.inside(name, "ip", "address", "show", interface))
    lookup = "nslookup", f"{name}.tulle.internal.", "169.254.53.53"
    (address,) = wait_until(lambda: engine.host.knows(name))
    wait_until(
        lambda: str(address) in (found := engine.inside(name, *lookup, check=False)) and "fd74:" not in found
    )
