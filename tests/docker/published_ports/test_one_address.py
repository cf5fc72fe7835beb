"""A container with ``ports`` has one address for each network, and its chosen interface names."""

import re
import time
from collections.abc import Generator

import pytest
from port_containers import is_current, reaches_unpublished_port, wait_served

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, engines, joined_engines
from lab.namespace import Namespace
from testlib.boxes import UDP, Box, start

PORTS = "-p", "80", "-p", "81/udp", "-p", "91"
NAMED = "--driver-opt=com.docker.network.endpoint.ifname="


@pytest.fixture(scope="module")
def site() -> Generator[tuple[Engine, Namespace]]:
    with Lab() as lab:
        engine = Engine(lab)
        engine.options = ["--live-restore"]
        engine.start()
        engine.host.launch()
        engine.wait_network()
        for name in ("back", "front"):
            engine.docker("network", "create", "-d", "tulle", name)
        engine.docker("network", "create", "bridged")
        yield engine, lab.host()


@pytest.fixture
def client(site: tuple[Engine, Namespace]) -> Namespace:
    return site[1]


@pytest.fixture
def engine(site: tuple[Engine, Namespace]) -> Generator[Engine]:
    yield site[0]
    site[0].docker("rm", "--force", "back", check=False)


def wait_interfaces(box: Box, **by_network: str) -> None:
    def is_complete() -> bool:
        networks = box.engine.inspect(box.name)["NetworkSettings"]["Networks"]
        wanted = {networks.get(network, {}).get("IPAddress"): name for network, name in by_network.items()}
        return box.visible_addresses() == wanted

    wait_until(is_complete, 60, f"it has only {by_network}")


def test_the_first_process_sees_one_address(engine: Engine) -> None:
    """Engines before 28 wait for no driver, so there the process has to."""
    script = "ip -o address; ip route"
    if not is_current(engine):
        script = f"while ip a | grep -q 'inet.*eth1'; do :; done; {script}"
    command = "timeout", "30", "sh", "-c", script
    for _ in range(3):
        listed = engine.docker("run", "--rm", "--network", "back", *PORTS, IMAGE, *command).stdout
        assert re.findall(r"(eth\d) +inet ", listed) == ["eth0"]
        assert not re.search(r"eth1 +inet6", listed)
        assert "dev eth1" not in listed, "gluetun exits if a route's interface has no address"


def test_ports_work_with_strict_settings_on_both_sides(engine: Engine, client: Namespace) -> None:
    settings = "rp_filter=1", "arp_ignore=1", "arp_announce=2"
    box = start(engine, "back", *PORTS, *(f"--sysctl=net.ipv4.conf.all.{setting}" for setting in settings))
    wait_interfaces(box, back="eth0")
    engine.host.run("sysctl", "-qw", "net.ipv4.conf.docker_gwbridge.rp_filter=1")
    engine.host.ip("neighbour flush dev docker_gwbridge")
    box.ip("link set eth1 down")
    box.ip("link set eth1 up")
    wait_served(box, client)
    wait_until(lambda: box.sees(engine.host, 81, UDP, at="127.0.0.1"))


def test_networks_can_be_connected_after_a_live_restore(engine: Engine, client: Namespace) -> None:
    box = start(engine, "back", *PORTS)
    wait_interfaces(box, back="eth0")
    addresses = "nsenter", "-n", "-t", str(engine.pid("back")), "ip", "address", "show", "eth1"
    engine.stop()
    wait_until(lambda: "inet " in engine.host.run(*addresses).stdout, what="the next engine can find eth1")
    wait_until(lambda: "sees its second address" in engine.host.view("status"))
    engine.start()
    wait_interfaces(box, back="eth0")
    wait_until(lambda: "second address" not in engine.host.view("status"))
    engine.docker("network", "connect", "front", "back")
    wait_interfaces(box, back="eth0", front="eth2")
    wait_served(box, client)


@pytest.mark.parametrize("first_to_start", ["engine", "daemon"])
def test_a_live_restore_while_the_daemon_is_stopped(
    engine: Engine, client: Namespace, first_to_start: str
) -> None:
    """As when both packages are upgraded."""
    box = start(engine, "back", *PORTS)
    wait_interfaces(box, back="eth0")
    engine.host.stop()
    engine.stop()
    if first_to_start == "daemon":
        engine.host.relaunch()
        time.sleep(2)  # it must not hide the address yet
    engine.begin_start()
    if first_to_start == "engine":
        wait_until(engine.answers, 120, "the engine responds")
        engine.host.relaunch()
    engine.wait_ready()
    wait_interfaces(box, back="eth0")
    engine.docker("network", "connect", "front", "back")
    wait_interfaces(box, back="eth0", front="eth2")
    wait_served(box, client)


def test_without_live_restore_the_address_stays_hidden_after_the_daemon(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1)
    box = start(engine, "tulle", *PORTS)
    wait_interfaces(box, tulle="eth0")
    engine.host.stop()
    assert list(box.visible_addresses().values()) == ["eth0"]


@pytest.mark.parametrize(("first", "second"), [("eth0", "eth1"), ("eth1", "eth0"), ("eth1", "")])
def test_interface_names(engine: Engine, client: Namespace, first: str, second: str) -> None:
    box = Box(engine, "back")
    network = f"name=back,{NAMED.removeprefix('--')}{first}"
    engine.run(box.name, options=["--network", network, *PORTS])
    wait_interfaces(box, back=first)
    for _ in range(2):
        engine.docker("network", "connect", *([NAMED + second] if second else []), "front", box.name)
        wait_interfaces(box, back=first, front=second or "eth0")
        wait_served(box, client)
        assert not reaches_unpublished_port(box)
        engine.docker("network", "disconnect", "front", box.name)
        assert engine.inside(box.name, "ls", "/sys/class/net").split() == ["eth0", "eth1", "lo"]


def test_a_bridge_replaces_gwbridge_after_it_has_lent_its_name(engine: Engine, client: Namespace) -> None:
    box = start(engine, "back", *PORTS)
    engine.docker("network", "connect", f"{NAMED}eth1", "front", box.name)
    wait_interfaces(box, back="eth0", front="eth1")
    engine.docker("network", "connect", "bridged", box.name)
    wait_interfaces(box, back="eth0", front="eth1", bridged="eth2")
    wait_served(box, client, on="bridged")
    engine.docker("network", "disconnect", "bridged", box.name)
    wait_interfaces(box, back="eth0", front="eth1")
    wait_served(box, client)


def test_a_bridge_joins_and_leaves_beside_eth0_and_eth1(engine: Engine) -> None:
    """Engines before 28 have no ``interface_name``, so their next number must be past the chosen names."""
    box = start(engine, "back")
    if not is_current(engine):
        for action in ("connect", "disconnect"):
            engine.docker("network", action, "bridged", box.name)
    engine.docker("network", "connect", f"{NAMED}eth1", "front", box.name)
    engine.docker("network", "connect", "bridged", box.name)
    wait_interfaces(box, back="eth0", front="eth1", bridged="eth2")
    engine.docker("network", "disconnect", "bridged", box.name)
    wait_interfaces(box, back="eth0", front="eth1")


@pytest.mark.parametrize("network", ["bridged", "back"])
def test_ipv6_clients_reach_an_ipv4_server(engine: Engine, client: Namespace, network: str) -> None:
    engine.host.ip("address replace fd99::1/64 dev eth0 nodad")
    client.ip("address replace fd99::2/64 dev eth0 nodad")
    box = Box(engine, "back")
    engine.run(box.name, options=["--network", network, "-p", "8080:80", "-p", "8081:81/udp"])
    wait_interfaces(box, **{network: "eth0"})
    wait_until(lambda: box.sees(client, 80, at="fd99::1", on=network))
    wait_until(lambda: box.sees(client, 81, UDP, at="fd99::1"))


def test_before_linux_5_12_only_rp_filter_keeps_the_address(lab: Lab) -> None:
    (engine,) = engines(lab, 1)
    host, client = engine.host, lab.host()
    host.daemon_wrapper = "setarch", "--uname-2.6"
    host.launch()
    engine.wait_network()
    engine.docker("network", "create", "-d", "tulle", "strict")
    rp_filter = "--sysctl=net.ipv4.conf.{}.rp_filter={}".format
    box = start(engine, "tulle", *PORTS, rp_filter("all", 0), rp_filter("default", 2))
    wait_interfaces(box, tulle="eth0")
    wait_served(box, client)
    box = start(engine, "strict", *PORTS, rp_filter("all", 1))
    wait_until(lambda: f"{box.address()} sees its second address" in host.view("status"))
    wait_served(box, client)


def test_status_notes_the_second_address_without_dns(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1, "--no-dns")
    assert "second address" not in engine.host.view("status")
    engine.run("web", options=["--network", "tulle", *PORTS])
    assert len(Box(engine, "web").visible_addresses()) == 2
    wait_until(lambda: "second address" in engine.host.view("status"))
