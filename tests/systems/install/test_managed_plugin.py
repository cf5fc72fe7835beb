"""The plugin that Docker manages, on three engines of a swarm: services whose replicas find each other."""

import subprocess
import sys
from collections.abc import Generator
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, engines
from lab.host import tulle_program
from testlib.health import CHECK

BUILD = Path(__file__).parents[3] / "scripts" / "plugin"
DRIVER = "tulle:latest"

pytestmark = pytest.mark.timeout(1200)  # it packs the files three times, and gives some fifty Docker commands


@pytest.fixture(scope="module")
def swarm() -> Generator[list[Engine]]:
    """Three engines in swarm mode, the first one the manager, with the plugin built here and enabled."""
    with Lab() as lab:
        made = engines(lab, 3)
        plugin = lab.directory / "plugin"
        subprocess.run([sys.executable, BUILD, plugin], check=True, stdout=subprocess.DEVNULL)
        manager = made[0]
        manager.docker("swarm", "init", "--advertise-addr", manager.host.address)
        token = manager.docker("swarm", "join-token", "--quiet", "worker").stdout.strip()
        for engine in made[1:]:
            engine.docker("swarm", "join", "--token", token, f"{manager.host.address}:2377")
        creating = [engine.start_docker("plugin", "create", DRIVER, plugin) for engine in made]
        for engine, command in zip(made, creating, strict=True):
            said, _ = command.communicate(timeout=600)
            assert command.returncode == 0, said
            settings = [f"docker.source={engine.socket}", "TULLE_PASSWORD=secret", "TULLE_MTU=1300"]
            engine.docker("plugin", "set", DRIVER, *settings)
        enabling = [engine.start_docker("plugin", "enable", "--timeout", "300", DRIVER) for engine in made]
        for command in enabling:
            said, _ = command.communicate(timeout=400)
            assert command.returncode == 0, said
        wait_until(lambda: offered(manager) == 3, 60, "the manager knows that all nodes have the driver")
        yield made


def offered(manager: Engine) -> int:
    """On how many nodes the manager may place tasks that need the driver."""
    nodes = manager.docker("node", "ls", "--quiet").stdout.split()
    said = manager.docker("node", "inspect", "--format", "{{.Description.Engine.Plugins}}", *nodes)
    return said.stdout.count(f"Network {DRIVER}")


def tasks(manager: Engine, service: str) -> list[str]:
    """The nodes on which tasks of a service run."""
    wanted = "desired-state=running"
    listed = manager.docker(
        "service", "ps", service, "--filter", wanted, "--format", "{{.Node}} {{.CurrentState}}"
    )
    return [line.split()[0] for line in listed.stdout.splitlines() if line.split()[1] == "Running"]


def task(engine: Engine, service: str) -> str:
    """The container of a service on one node."""
    found = engine.docker("ps", "--quiet", "--filter", f"label=com.docker.swarm.service.name={service}")
    return found.stdout.split()[0]


def resolved(engine: Engine, container: str, name: str) -> set[IPv4Address]:
    lines = engine.inside(container, "nslookup", "-type=a", name, check=False).splitlines()
    return {IPv4Address(line.split()[-1]) for line in lines[2:] if line.startswith("Address")}


def serves(engine: Engine, container: str, server: object) -> bool:
    return "root:" in engine.inside(container, "wget", "-qO-", f"http://{server}/passwd")


def assert_healthy(swarm: list[Engine]) -> None:
    """Without the lab's socket, so that the command finds the plugin's."""
    for engine in swarm:
        check = partial(engine.host.run, *tulle_program(), *CHECK.split()[1:])
        wait_until(check, 30, "`tulle status --check` passes", interval=1)


def test_replicas_of_a_service_on_three_hosts(swarm: list[Engine]) -> None:
    manager = swarm[0]
    manager.docker("network", "create", "--driver", DRIVER, "--attachable", "net")
    manager.docker(
        "service", "create", "--detach", "--quiet", "--name", "web", "--network", "net",
        "--endpoint-mode", "dnsrr", "--replicas", "3", "--no-resolve-image",
        "--stop-signal", "KILL", IMAGE, "httpd", "-f", "-p", "80", "-h", "/etc",
    )  # fmt: skip
    wait_until(lambda: sorted(tasks(manager, "web")) == ["h1", "h2", "h3"], 60, "a replica on each host")
    for engine in swarm:
        here = task(engine, "web")
        wait_until(
            lambda engine=engine, here=here: len(resolved(engine, here, "tasks.web")) == 3,
            what=f"all replicas are known on {engine.host.short}",
        )
        for address in resolved(engine, here, "web"):
            wait_until(lambda: serves(engine, here, address), what=f"{address} serves its file")  # noqa: B023
    here = task(manager, "web")
    assert manager.inside(here, "cat", "/sys/class/net/eth0/mtu") == "1300"

    one = swarm[1]
    one.run("client", options=["--network", "net"])
    replicas = resolved(manager, here, "tasks.web")
    wait_until(lambda: resolved(one, "client", "tasks.web") == replicas, what="the client finds all replicas")
    manager.docker("service", "scale", "--detach", "web=1")
    wait_until(lambda: len(resolved(one, "client", "web")) == 1, 60, "one replica is left in DNS")
    wait_until(lambda: serves(one, "client", "web"), what="the last replica serves its file")
    # From now on, this node holds each new endpoint until it knows the container's labels.
    server = "httpd", "-f", "-p", "80", "-h", "/etc"
    one.run("guarded", *server, options=["--network", "net", "--label", "tulle.allow=nobody"])
    one.run("plain", *server, options=["--network", "net"])
    # By address: here, the resolver of Docker 20.10 knows only the names of services.
    address = "inspect", "--format", "{{.NetworkSettings.Networks.net.IPAddress}}"
    guarded, plain = one.docker(*address, "guarded", "plain").stdout.split()
    wait_until(lambda: serves(one, "client", plain), what="a container without rules is released")
    fetch = "timeout", "3", "wget", "-qO-", f"{guarded}/passwd"
    assert "root:" not in one.inside("client", *fetch, check=False)
    one.docker("rm", "--force", "client", "guarded", "plain")
    manager.docker("service", "rm", "web")
    for engine in swarm:
        wait_until(lambda engine=engine: no_endpoints(engine), what=f"no pair is left on {engine.host.short}")
    assert_healthy(swarm)


def no_endpoints(engine: Engine) -> bool:
    return not [line for line in engine.host.run("ip", "-o", "link").stdout.splitlines() if ": te" in line]


STACK = f"""
version: "3.8"
services:
  db:
    image: "{IMAGE}"
    command: httpd -f -p 80 -h /etc
    stop_signal: KILL
    deploy: {{replicas: 2}}
  client:
    image: "{IMAGE}"
    command: sleep infinity
    stop_signal: KILL
networks:
  default:
    driver: "{DRIVER}"
    driver_opts: {{tulle.mtu: "1200"}}
"""
HEAR = """
import socket, sys
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.bind(("", 5001))
s.settimeout(120)
s.setsockopt(0, socket.IP_ADD_MEMBERSHIP, socket.inet_aton("239.1.2.3") + socket.inet_aton(sys.argv[1]))
print("ready", flush=True)
print(s.recv(99).decode())
"""
SAY = """
import socket, sys, time
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
for _ in range(30):
    s.sendto(sys.argv[1].encode(), ("239.1.2.3", 5001))
    time.sleep(0.1)
"""


def test_stacks_find_their_services_and_do_not_hear_each_other(swarm: list[Engine]) -> None:
    manager = swarm[0]
    for stack in ("red", "blue"):
        deploy = ("stack", "deploy", "--resolve-image", "never", "--compose-file", "-", stack)
        manager.docker(*deploy, text=STACK)
    clients: dict[str, tuple[Engine, str]] = {}
    for stack in ("red", "blue"):
        (place,) = wait_until(lambda: tasks(manager, f"{stack}_client"), 60, "the client runs")  # noqa: B023
        engine = next(one for one in swarm if one.host.short == place)
        clients[stack] = engine, task(engine, f"{stack}_client")
        wait_until(lambda: serves(*clients[stack], "db"), 60, "a replica answers to the service's name")  # noqa: B023
        wait_until(lambda: len(resolved(*clients[stack], "db")) == 2, 60, "both replicas have the name")  # noqa: B023
        assert engine.inside(clients[stack][1], "cat", "/sys/class/net/eth0/mtu") == "1200"
        assert f"{stack}_default" in engine.host.run(*tulle_program(), "network", "ls").stdout
        assert f"{stack}_client" in engine.host.run(*tulle_program(), "ps").stdout

    listeners = {}
    for stack, (engine, client) in clients.items():
        (network,) = engine.inspect(client)["NetworkSettings"]["Networks"].values()
        listeners[stack] = python(engine, client, HEAR, network["IPAddress"])
        output = listeners[stack].stdout
        assert output is not None
        assert output.readline() == "ready\n"
    for stack in ("blue", "red"):  # red would hear blue first
        engine = next(one for one in swarm if one.docker("ps", "-q", "--filter", f"name={stack}_db").stdout)
        python(engine, task(engine, f"{stack}_db"), SAY, stack).communicate()
        assert listeners[stack].communicate()[0].strip() == stack
    for stack in ("red", "blue"):
        # Swarm refuses to remove the network while it still shuts down a task of the removed services.
        wait_until(lambda stack=stack: manager.docker("stack", "rm", stack), 60, f"{stack} is removed")
    for engine in swarm:
        wait_until(lambda engine=engine: no_endpoints(engine), 60, f"no pair is left on {engine.host.short}")
    assert_healthy(swarm)


def python(engine: Engine, container: str, script: str, *words: str) -> subprocess.Popen[str]:
    """This machine's Python in the network of a container."""
    inside = ["nsenter", "-t", str(engine.pid(container)), "-n", sys.executable, "-c", script, *words]
    return subprocess.Popen(inside, stdout=subprocess.PIPE, text=True)
