"""docker_gwbridge does not make Docker filter all bridges, and still keeps a later swarm's overlays apart."""

import itertools
import socket
import time
from typing import Any

import pytest

from lab import Lab, wait_until
from lab.engines import Engine, EngineHost
from lab.namespace import run
from lab.saved_firewall import assert_loads_at_boot
from testlib.boxes import Box, exchange, start
from tulle.runtimes.docker.client import TIMEOUT
from tulle.runtimes.docker.plugin.containers.gwbridge import JOIN_TIME, LABEL

BRIDGE_FILTER = "net.bridge.bridge-nf-call-iptables"
OPTION = "com.docker.network.bridge."
GATEWAY = "172.16.212.1"
SLOW_IPTABLES = f"""#!/bin/sh
case "$*" in *docker_gwbridge*) mkdir "$0.delayed" 2>/dev/null && sleep {TIMEOUT + 3} ;; esac
PATH=${{PATH#*:}} exec iptables "$@"
"""


class OverloadedHost(EngineHost):
    """Docker's first rule for the bridge takes longer than a small request may."""

    def create(self) -> None:
        super().create()
        self.iptables = self.directory / "slow" / "iptables"
        self.iptables.parent.mkdir()
        self.iptables.write_text(SLOW_IPTABLES)
        self.iptables.chmod(0o755)

    def environment(self) -> dict[str, str]:
        kept = super().environment()
        return kept | {"PATH": f"{self.directory / 'slow'}:{kept['PATH']}"}


def stock_engine(lab: Lab) -> Engine:
    """On a host that has not loaded br_netfilter, and on which Docker turns forwarding on."""
    engine = Engine(lab)
    engine.host.run("sysctl", "-qew", "net.ipv4.ip_forward=0", f"{BRIDGE_FILTER}=0")
    engine.start()
    return engine


def launch(engine: Engine) -> None:
    engine.host.launch()
    engine.wait_network()


def filters_bridges(engine: Engine) -> bool:
    return engine.host.run("sysctl", "-en", BRIDGE_FILTER).stdout.strip() == "1"


def gwbridge(engine: Engine) -> Any:
    status, network = engine.api("GET", "/networks/docker_gwbridge")
    return network if status == 200 else None


def has_rules(engine: Engine) -> bool:
    return engine.host.run("nft", "list", "tables").stdout.count("tulle-gwbridge") == 2


def on_overlay(engine: Engine, name: str) -> Box:
    engine.docker("network", "create", "-d", "overlay", "--attachable", name)
    engine.run(name, options=["--network", name])
    return Box(engine, name)


def address_on_gwbridge(box: Box) -> str:
    return next(address for address in box.visible_addresses() if address.startswith("172.16.212."))


def receives(server: Box, client: Box, address: str) -> bool:
    """Whether a datagram arrives, even if no reply could return."""
    with (
        server.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as receiver,
        client.inside(lambda: socket.socket(type=socket.SOCK_DGRAM)) as sender,
    ):
        receiver.bind(("", 7000))
        receiver.settimeout(1)
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sender.sendto(b"hello", (address, 7000))
        try:
            return bool(receiver.recv(10))
        except TimeoutError:
            return False


def open_paths(client: Box, server: Box) -> list[str]:
    address = address_on_gwbridge(server)
    targets = {"direct": address, "broadcast": "255.255.255.255"}
    found = [path for path, target in targets.items() if receives(server, client, target)]
    client.ip(f"route add {address} via {GATEWAY}")
    found += ["routed"] * receives(server, client, address)
    client.ip(f"route del {address}")
    return found


def test_ports_leave_br_netfilter_off_and_the_bridge_goes_with_tulle(lab: Lab) -> None:
    engine, client = stock_engine(lab), lab.host()
    was_on = filters_bridges(engine)  # engines before 28 may turn it on
    launch(engine)
    box = start(engine, "tulle", "-p", "80")
    assert filters_bridges(engine) == was_on
    assert f"{OPTION}enable_icc" not in gwbridge(engine)["Options"]
    wait_until(lambda: box.sees(client))
    wait_until(lambda: box.sees(box))
    assert_loads_at_boot(engine.host)

    left = engine.host.try_tulle("cluster", "leave", "--force")
    assert (left.returncode, gwbridge(engine), has_rules(engine)) == (0, None, False)
    assert "docker_gwbridge" not in left.stderr


@pytest.mark.parametrize("br_netfilter", [pytest.param(0, marks=pytest.mark.gate), 1])
def test_a_later_swarm_keeps_its_overlays_apart(lab: Lab, br_netfilter: int) -> None:
    engine, machine = stock_engine(lab), lab.host()
    host = engine.host
    launch(engine)
    web = start(engine, "tulle", "-p", "80")
    host.run("sysctl", "-qew", f"{BRIDGE_FILTER}={br_netfilter}")
    host.stop()
    engine.docker("swarm", "init", "--advertise-addr", host.address)
    red, green = on_overlay(engine, "red"), on_overlay(engine, "green")
    assert not open_paths(red, green)
    assert exchange(red, (str(machine.address), 80), machine, ("", 80))
    assert web.sees(red)

    # Docker's rules for a port of the routing mesh, whose load balancer needs IPVS. Here, green is that one.
    balancer = address_on_gwbridge(green)
    for rule in (
        f"-t nat -I PREROUTING -m addrtype --dst-type LOCAL -p tcp --dport 30000 -j DNAT --to {balancer}",
        "-I FORWARD -p tcp --dport 30000 -j ACCEPT",
        "-I FORWARD -p tcp --sport 30000 -m state --state ESTABLISHED -j ACCEPT",
    ):
        host.run("iptables", *rule.split())
    for client in (machine, red):
        assert exchange(client, (str(host.address), 30000), green, ("", 30000))

    for family in ("bridge", "ip"):
        host.nft(f"delete table {family} tulle-gwbridge")
    assert open_paths(red, green) == ["direct", "broadcast", "routed"]
    host.relaunch()
    wait_until(lambda: has_rules(engine))
    host.nft("delete table bridge tulle-gwbridge")
    wait_until(lambda: has_rules(engine))

    assert "docker network rm docker_gwbridge" in host.try_tulle("cluster", "leave", "--force").stderr
    assert not open_paths(red, green)


def test_the_bridge_of_an_earlier_version_is_replaced_when_it_is_unused(lab: Lab) -> None:
    engine = stock_engine(lab)
    host = engine.host
    options = "-o", f"{OPTION}name=docker_gwbridge", "-o", f"{OPTION}enable_icc=false"
    engine.docker("network", "create", "--subnet", "172.16.212.0/22", *options, "docker_gwbridge")
    former = gwbridge(engine)["Id"]
    engine.run("user", options=["--network", "docker_gwbridge"])
    launch(engine)
    if benefits := int(engine.api("GET", "/version")[1]["Version"].partition(".")[0]) >= 28:
        wait_until(lambda: "docker_gwbridge still has enable_icc=false" in host.view("status"))
    engine.docker("rm", "--force", "user")
    box = start(engine, "tulle", "-p", "80")
    assert (gwbridge(engine)["Id"] != former) == has_rules(engine) == benefits
    wait_until(lambda: box.sees(host))
    assert "enable_icc" not in host.view("status")
    assert filters_bridges(engine), "others may need it"


def test_the_bridge_is_not_replaced_while_docker_is_about_to_use_it(lab: Lab) -> None:
    """Docker connects a container to the bridge only after the driver's ``Join``, which this test calls."""
    engine = stock_engine(lab)
    options = "-o", f"{OPTION}name=docker_gwbridge", "-o", f"{OPTION}enable_icc=false"
    engine.docker("network", "create", "--subnet", "172.16.212.0/22", *options, "docker_gwbridge")
    former = gwbridge(engine)["Id"]
    engine.run("user", options=["--network", "docker_gwbridge"])
    launch(engine)
    network = engine.api("GET", "/networks/tulle")[1]["Id"]

    def join(number: int) -> None:
        endpoint = {"NetworkID": network, "EndpointID": str(number) * 64}
        engine.call_driver(
            "NetworkDriver.CreateEndpoint", **endpoint, Interface={"Address": f"10.32.9.{number}/12"}
        )
        engine.call_driver("NetworkDriver.Join", **endpoint, SandboxKey="")

    for number in itertools.count(1, 2):  # on a slow machine, the first container's time may run out
        began = time.monotonic()
        join(number)
        engine.docker("rm", "--force", "user")
        join(number + 1)
        if time.monotonic() < began + JOIN_TIME:
            break
        former = gwbridge(engine)["Id"]
        engine.run("user", options=["--network", "docker_gwbridge"])
    assert gwbridge(engine)["Id"] == former


def test_the_first_container_with_ports_waits_for_a_slow_creation_of_the_bridge(lab: Lab) -> None:
    engine = Engine(lab, kind=OverloadedHost)
    engine.start()
    launch(engine)
    box = start(engine, "tulle", "-p", "80")
    assert engine.host.iptables.with_suffix(".delayed").exists()
    assert has_rules(engine)
    wait_until(lambda: box.sees(engine.host))


def test_the_bridge_of_an_administrator_gets_no_rules(lab: Lab) -> None:
    engine = stock_engine(lab)
    engine.docker("network", "create", "-o", f"{OPTION}name=docker_gwbridge", "docker_gwbridge")
    launch(engine)
    start(engine, "tulle", "-p", "80")
    assert not has_rules(engine)
    engine.host.tulle("cluster", "leave", "--force")
    assert gwbridge(engine)


@pytest.mark.gate
def test_the_rules_precede_docker_at_boot(lab: Lab) -> None:
    """Docker starts a swarm's containers before its API responds."""
    engine = stock_engine(lab)
    host = engine.host
    launch(engine)
    start(engine, "tulle", "-p", "80")
    engine.stop()
    host.stop()
    host.nft("flush ruleset")
    host.relaunch()
    assert has_rules(engine)

    engine.start()
    assert "After a boot without tulle" in host.try_tulle("down").stderr
    host.relaunch()
    engine.docker("rm", "tulle")
    assert "docker_gwbridge" not in host.try_tulle("down").stderr
    engine.stop()
    host.relaunch()
    assert not has_rules(engine)


def test_an_engine_that_disables_icc_by_default_keeps_its_bridge(lab: Lab) -> None:
    engine = Engine(lab)
    if has_defaults := "--default-network-opt" in run(["dockerd", "--help"]).stdout:
        engine.options = [f"--default-network-opt=bridge={OPTION}enable_icc=false"]
    engine.start()
    if not has_defaults:  # engines before 24 get the bridge that the default would cause
        options = "-o", f"{OPTION}name=docker_gwbridge", "-o", f"{OPTION}enable_icc=false"
        as_tulle = "--subnet", "172.16.212.0/22", "--label", f"{LABEL}=true"
        engine.docker("network", "create", *as_tulle, *options, "docker_gwbridge")
    launch(engine)
    start(engine, "tulle", "-p", "80")
    assert gwbridge(engine)["Options"][f"{OPTION}enable_icc"] == "false"
    engine.host.stop()
    engine.host.nft("delete table ip tulle-gwbridge")
    engine.host.relaunch()
    wait_until(lambda: has_rules(engine))
    assert not any("enable_icc" in engine.host.view("status") for _ in range(20))
