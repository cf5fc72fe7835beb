"""A container with the label ``tulle.allow`` accepts only what that allows, in all circumstances."""

import json
import sys
from collections.abc import Generator
from contextlib import closing

import pytest

from e2e.user_space_hosts import WITHOUT_BPF
from lab import Host, Lab, wait_until
from lab.engines import IMAGE, Engine, engines, joined_engines
from lab.reach import ANSWERED, RESET, attempt, is_allowed
from lab.reachability import ProcessNamespace
from tulle.events import Save
from tulle.host.state.store import STATE_FILE, Store

pytestmark = pytest.mark.slow

LABEL = "tulle.allow"
SERVER = "sh", "-c", "for port in 443 5432 8080; do nc -ll -p $port -e cat & done; wait"


@pytest.fixture(scope="module")
def shared() -> Generator[tuple[Engine, Host, Host]]:
    with Lab() as lab:
        yield joined_engines(lab, 1)[0], lab.host(), lab.host()


def serve(engine: Engine, name: str, *options: str, network: str = "tulle") -> None:
    engine.run(name, *SERVER, options=["--network", network, "--stop-signal", "KILL", *options])


def in_project(project: str, service: str) -> list[str]:
    labels = (f"--label=com.docker.compose.{label}" for label in (f"project={project}", f"service={service}"))
    return [*labels, "--network-alias", service]


def reaches(engine: Engine, client: str, server: str, port: int = 5432) -> bool:
    return engine.inside(client, "sh", "-c", f"echo hello | nc -w 2 {server} {port}", check=False) == "hello"


@pytest.mark.gate
@pytest.mark.parametrize("on_bridge", [False, True], ids=["alone", "beside-a-bridge"])
def test_clients_of_ports_are_outside(shared: tuple[Engine, Host, Host], on_bridge: bool) -> None:
    engine, office, stranger = shared
    host, at = engine.host, engine.host.address
    rules = f"{LABEL}=web, outside:443, {office.address}:5432, 172.16.0.0/12"
    ports = "-p", "1443:443", "-p", "15432:5432", "-p", "127.0.0.1:18080:8080"
    engine.docker("create", "--name", "db", "--network", "tulle", "-l", rules, *ports, IMAGE, *SERVER)
    if on_bridge:
        engine.docker("network", "create", "local")
        engine.docker("network", "connect", "local", "db")
        engine.run("neighbour", options=["--network", "local", "--stop-signal", "KILL"])
    engine.docker("start", "db")

    def check() -> None:
        assert is_allowed(stranger, at, 1443)
        assert is_allowed(office, at, 15432)
        assert is_allowed(host, "127.0.0.1", 18080)
        assert attempt(stranger, at, 15432) == RESET
        assert attempt(host, "127.0.0.1", 15432) != ANSWERED, "Docker's proxy also serves IPv6 clients"

    check()
    assert not on_bridge or reaches(engine, "neighbour", "db")
    host.tulle("policy", "add", "db", "outside:5432")
    assert attempt(stranger, at, 15432) == ANSWERED
    host.tulle("policy", "reset", "db")
    check()
    host.kill()
    check()
    host.relaunch()
    wait_until(lambda: "the `ports` 5432/tcp of db refuse external clients" in host.view("status"))
    check()
    engine.docker("rm", "--force", "db", *["neighbour"] * on_bridge)


@pytest.mark.gate
def test_rules_hold_on_a_bridge(shared: tuple[Engine, Host, Host]) -> None:
    engine = shared[0]
    engine.docker("network", "create", "--ipv6", "proxy")
    rules = f"{LABEL}=web:5432, late:5432, outside:443"
    engine.docker("create", "--name", "db", "--network", "tulle", "-l", rules, IMAGE, *SERVER)
    engine.docker("network", "connect", "proxy", "db")
    engine.docker("start", "db")
    for name in ("web", "blog"):
        serve(engine, name, network="proxy")
    engine.docker("network", "connect", "tulle", "blog")
    on_bridge = engine.inspect("db")["NetworkSettings"]["Networks"]["proxy"]
    address = on_bridge["IPAddress"]

    for target in (address, on_bridge["GlobalIPv6Address"]):
        wait_until(lambda target=target: reaches(engine, "web", target), what="the listed client")
        assert not reaches(engine, "blog", target)
    assert not reaches(engine, "web", address, 8080)
    assert not reaches(engine, "blog", address, 443), "a container is not `outside`"
    assert engine.inside("web", "ping", "-c", "1", "-W", "20", address)
    assert reaches(engine, "db", "web"), "its own connections"
    assert (attempt(engine.host, address, 443), attempt(engine.host, address, 5432)) == (ANSWERED, RESET)
    engine.host.refuses("trace", "blog", "db:5432")
    assert "bypasses" not in engine.host.view("status")

    serve(engine, "late", network="proxy")
    wait_until(lambda: reaches(engine, "late", address), what="a client that starts later")
    engine.host.tulle("policy", "add", "db", "blog:5432")
    assert reaches(engine, "blog", address)
    engine.host.tulle("policy", "reset", "db")
    assert not reaches(engine, "blog", address)
    engine.docker("rm", "--force", "db", "web", "blog", "late")


def test_no_client_of_ports_arrives_before_the_label_is_read(shared: tuple[Engine, Host, Host]) -> None:
    engine, _, stranger = shared
    send = f"while :; do echo >/dev/udp/{engine.host.address}/1053; sleep 0.002; done"
    flood = stranger.start("bash", "-c", send)
    count = "sh", "-c", "sleep 1; grep Udp: /proc/net/snmp | tail -1 | cut -d ' ' -f 3"  # to closed ports
    run = "run", "--rm", "--network", "tulle", "-p", "1053:53/udp"
    try:
        for _ in range(2):
            assert engine.docker(*run, "-l", f"{LABEL}=web", IMAGE, *count).stdout.strip() == "0"
        engine.docker("create", "--name", "ruled", "-l", f"{LABEL}=web", IMAGE, "true")
        wait_until(lambda: int(engine.docker(*run, IMAGE, *count).stdout) > 0, what="others are released")
    finally:
        flood.kill()
        engine.docker("rm", "ruled", check=False)


@pytest.mark.gate
def test_a_bridge_that_is_connected_while_the_daemon_is_down_opens_no_port(
    shared: tuple[Engine, Host, Host],
) -> None:
    engine, office, stranger = shared
    host = engine.host
    serve(engine, "moved", "-l", f"{LABEL}={office.address}:5432, peer:5432", "-p", "25432:5432")
    wait_until(lambda: attempt(stranger, host.address, 25432) == RESET)
    host.kill()
    engine.docker("network", "connect", "bridge", "moved")
    assert attempt(stranger, host.address, 25432) != ANSWERED
    host.relaunch()
    assert is_allowed(office, host.address, 25432)
    assert attempt(stranger, host.address, 25432) != ANSWERED
    engine.docker("network", "create", "--driver", "tulle", "later")
    engine.docker("network", "connect", "later", "moved")
    serve(engine, "peer", network="later")
    wait_until(lambda: reaches(engine, "peer", "moved"), what="a later tulle network follows the rules")
    engine.docker("rm", "--force", "moved", "peer")


@pytest.mark.parametrize("interface", [pytest.param("", marks=pytest.mark.gate), "backend"])
def test_a_first_bridge_is_closed_until_the_daemon_has_seen_it(
    shared: tuple[Engine, Host, Host], interface: str
) -> None:
    """Engines before 28 ignore the option with the interface's name."""
    engine = shared[0]
    named = [f"--driver-opt=com.docker.network.endpoint.ifname={interface}"] if interface else []
    engine.docker("network", "create", "first")
    serve(engine, "vault", "-l", f"{LABEL}=teller:5432")
    for name in ("teller", "visitor"):
        serve(engine, name, network="first")
    wait_until(lambda: "teller:5432" in engine.host.tulle("policy", "ls", "vault"))
    engine.host.stop()
    engine.docker("network", "connect", *named, "first", "vault")
    reached = reaches(engine, "visitor", "vault")
    engine.host.relaunch()
    wait_until(lambda: reaches(engine, "teller", "vault"), what="the listed client")
    assert not reached
    assert not reaches(engine, "visitor", "vault")
    engine.docker("rm", "--force", "vault", "teller", "visitor")
    engine.docker("network", "rm", "first")


def test_a_flushed_filter_returns_before_there_is_another_network(shared: tuple[Engine, Host, Host]) -> None:
    engine = shared[0]
    serve(engine, "flusher", "-l", f"{LABEL}=nobody", "--cap-add", "NET_ADMIN")
    inside = ProcessNamespace("flusher", engine.inspect("flusher")["State"]["Pid"])
    for _ in range(3):  # the events of the start can explain only the first returns
        wait_until(lambda: "a later network" in inside.run("nft", "list", "ruleset").stdout, 60)
        inside.run("nft", "flush", "ruleset")
    engine.docker("rm", "--force", "flusher")


def test_a_veth_that_the_container_creates_is_open_immediately(shared: tuple[Engine, Host, Host]) -> None:
    """As in a nested Kubernetes or Docker. The daemon is stopped, so that it cannot rewrite the filter."""
    engine, pod, _ = shared
    serve(engine, "nested", "-l", f"{LABEL}=nobody", "--cap-add", "NET_ADMIN")
    inside = ProcessNamespace("nested", engine.inspect("nested")["State"]["Pid"])
    wait_until(lambda: "a later network" in inside.run("nft", "list", "ruleset").stdout)
    engine.host.stop()
    inside.run(
        "sh",
        "-ec",
        f"""
        ip link add veth0 up type veth peer name wire0 netns {pod.name}
        ip link add veth1 up type veth peer name wire1 netns {pod.name}
        ip link add cali2 up type veth peer name wire2 netns {pod.name}
        ip link add inner up type bridge
        ip link set veth0 master inner
        ip address add 192.168.90.1/24 dev inner
        ip address add 192.168.91.1/24 dev veth1
        ip address add 192.168.92.1/24 dev cali2
        """,
    )
    for number in range(3):
        pod.ip(f"link set wire{number} up", f"address add 192.168.9{number}.2/24 dev wire{number}")
    reached = [is_allowed(pod, f"192.168.9{number}.1", 5432) for number in range(3)]
    engine.host.relaunch()
    engine.docker("rm", "--force", "nested")
    assert reached == [True] * 3


def test_the_next_daemon_releases_a_held_container(shared: tuple[Engine, Host, Host]) -> None:
    """A container without rules or ports is held while it starts, if another container has rules. The daemon
    may stop before it has released it."""
    engine = shared[0]
    for name in ("held", "caller"):
        serve(engine, name)
    wait_until(lambda: reaches(engine, "caller", "held"))
    engine.host.stop()
    inside = ProcessNamespace("held", engine.inspect("held")["State"]["Pid"])
    inside.run(sys.executable, "-c", "from tulle.host.containers import port_filter; port_filter.hold(None)")
    engine.host.relaunch()
    wait_until(lambda: reaches(engine, "caller", "held"), what="it accepts connections")
    engine.docker("rm", "--force", "held", "caller")


def test_ports_stay_open_on_a_default_deny_network(shared: tuple[Engine, Host, Host]) -> None:
    engine, _, stranger = shared
    engine.docker("network", "create", "-d", "tulle", "-o", "tulle.closed=true", "closed")
    serve(engine, "proxy", "-p", "2443:443", network="closed")
    assert is_allowed(stranger, engine.host.address, 2443)
    engine.docker("rm", "--force", "proxy")


@pytest.mark.gate
def test_a_service_of_the_own_project_means_only_that_project(shared: tuple[Engine, Host, Host]) -> None:
    engine = shared[0]
    engine.docker("network", "create", "--driver", "tulle", "common")
    for project, service in (("blog", "web"), ("blog", "job"), ("shop", "db"), ("shop", "web")):
        rules = ["-l", f"{LABEL}=web:5432, job:5432"] * (service == "db")
        serve(engine, f"{project}-{service}-1", *in_project(project, service), *rules, network="common")
    for client in ("shop-web-1", "blog-job-1"):
        wait_until(lambda client=client: reaches(engine, client, "db"), what=client)
    assert not reaches(engine, "blog-web-1", "db")
    engine.docker("rm", "--force", "blog-web-1", "blog-job-1", "shop-db-1", "shop-web-1")


def test_a_command_closes_the_ports_of_a_container_that_0_16_exempted(lab: Lab) -> None:
    (engine,), stranger = joined_engines(lab, 1), lab.host()
    host = engine.host
    serve(engine, "db", "-p", "5432:5432")
    exempted = json.dumps([engine.inspect("db")["Id"]]).encode()
    host.stop()
    with closing(Store(host.state / STATE_FILE)) as store:
        store.commit([Save("daemon", "containers-before-0.16", exempted)])
    host.relaunch()
    assert is_allowed(stranger, host.address, 5432)
    host.tulle("policy", "add", "db", "nobody")
    assert attempt(stranger, host.address, 5432) == RESET


def test_a_host_without_ebpf_starts_no_container_with_rules_or_an_internet_gateway(lab: Lab) -> None:
    (engine,) = engines(lab, 1)
    engine.host.daemon_wrapper = WITHOUT_BPF
    lab.form_cluster([engine.host])
    engine.wait_network()
    run = "run", "--rm", "--network", "tulle"
    refused = engine.docker(*run, "-l", f"{LABEL}=web", IMAGE, "true", check=False)
    assert "this host cannot enforce rules" in refused.stderr
    engine.docker(*run, IMAGE, "true")

    gateway = lab.host()
    gateway.launch(engine.host)
    lab.wait_connected([engine.host, gateway])
    gateway.tulle("gateway", "add", "--internet", gateway.short)
    wait_until(lambda: "internet" in engine.host.tulle("gateway", "ls"))
    assert "would bypass the internet gateway" in engine.docker(*run, IMAGE, "true", check=False).stderr


def test_nothing_arrives_at_a_first_container_that_the_daemon_has_not_heard_of(lab: Lab) -> None:
    """It is created while the daemon is down, and Docker starts it before its API responds."""
    (engine,) = joined_engines(lab, 1)
    host = engine.host
    thief = host.container("thief")
    host.attach(thief)
    count = "sh", "-c", "sleep 1; grep Icmp: /proc/net/snmp | tail -1 | cut -d ' ' -f 2; exec sleep 1000"
    engine.run("db", *count, options=["--network", "tulle", "--restart", "always", "-l", f"{LABEL}=web"])
    wait_until(lambda: engine.docker("logs", "db").stdout)
    engine.stop()
    host.stop()
    with closing(Store(host.state / STATE_FILE)) as store:
        store.commit([Save(kind, key, None) for kind, key, _ in store.load() if kind == "container"])
    host.relaunch()
    flood = thief.start("ping", "-q", "-b", "-i", "0.002", "-I", "tulle0", "255.255.255.255")
    try:
        engine.start()
        wait_until(lambda: len(engine.docker("logs", "db").stdout.split()) == 2)
        assert engine.docker("logs", "db").stdout.split() == ["0", "0"]
    finally:
        flood.kill()


@pytest.mark.gate
def test_a_label_on_a_sidecar_alone_closes_the_container(shared: tuple[Engine, Host, Host]) -> None:
    engine = shared[0]
    for name in ("owner", "visitor"):
        serve(engine, name)
    engine.run("quiet", options=["--network=container:owner", "--stop-signal=KILL"])
    wait_until(
        lambda: reaches(engine, "visitor", "owner"), what="a sidecar without the label changes nothing"
    )
    engine.docker("create", "--name=app", "--network=container:owner", f"--label={LABEL}=web", IMAGE, *SERVER)
    wait_until(lambda: "only its sidecar app has" in engine.host.view("status"))
    assert not reaches(engine, "visitor", "owner")
    engine.docker("rm", "app")
    wait_until(lambda: reaches(engine, "visitor", "owner"), what="it is open again")
    engine.docker("rm", "--force", "quiet", "owner", "visitor")
