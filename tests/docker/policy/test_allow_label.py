"""docs/network-policy.md: labels set the allow rules of Docker and Podman containers."""

import json
import re
from collections.abc import Generator
from pathlib import Path

import pytest

from e2e.policy_lab import notes
from lab import Host, Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from lab.namespace import CommandFailed
from lab.podman import NewPodmanHost
from lab.reach import ANSWERED, RESET, Echo, attempt, is_allowed
from testlib.health import assert_healthy

PAGE = Path(__file__).resolve().parents[3] / "docs" / "network-policy.md"
LABEL = "tulle.allow"
SERVER = "for port in 443 5432 8080; do nc -ll -p $port -e cat & done; wait"
ASK = "echo hello | nc -w 2 {} {}"


@pytest.fixture(scope="module")
def engine() -> Generator[Engine]:
    with Lab() as made:
        yield joined_engines(made, 1)[0]


def write_project(folder: Path) -> Path:
    """The compose file of the page, with a server in place of each image."""
    (text,) = re.findall(r"^```yaml\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    command = json.dumps(["sh", "-c", SERVER.replace("$", "$$")])
    text = re.sub(
        r"image: .*", lambda _: f"image: {IMAGE}\n    command: {command}\n    stop_signal: KILL", text
    )
    text = text.replace('"shop:5432"', '"shop:5432, backup"')  # a rule for all ports, too
    text = text.removeprefix("name: site\n")  # which Compose 1 refuses
    folder.mkdir()
    folder.joinpath(".env").write_text("DB_PASSWORD=unused\n")
    folder.joinpath("docker-compose.yaml").write_text(f'version: "3.5"\n{text}')
    return folder / "docker-compose.yaml"


def address_of(engine: Engine, name: str) -> str:
    (place,) = engine.inspect(name)["NetworkSettings"]["Networks"].values()
    return str(place["IPAddress"])


def rules(host: Host, name: str) -> list[list[str] | None]:
    status, text = host.http("GET", f"/rules?container={name}")
    return [one["allow"] for one in json.loads(text)["containers"]] if status == 200 else []


def test_a_proxy_two_sites_and_a_database(lab: Lab) -> None:
    (docker,) = joined_engines(lab, 1)
    podman, plain, client = lab.host(kind=NewPodmanHost), lab.host(), lab.host()
    for host in (podman, plain):
        host.launch(docker.host)
    lab.wait_connected([docker.host, podman, plain])
    file, network = write_project(lab.directory / "sites"), "sites_default"
    docker.host.run("/usr/bin/docker-compose", "-f", file, "up", "-d", env=docker.host.environment())
    wait_until(lambda: network in podman.podman("network", "ls").stdout, what="the network is there")
    start = ("run", "-d", "--pull=never", "--network", network)
    labels = f"{LABEL}=proxy:8080", "com.docker.compose.project=sites", "com.docker.compose.service=shop"
    podman.podman(
        *start, "--name", "shop", *(f"--label={label}" for label in labels), IMAGE, "sh", "-c", SERVER
    )
    backup, guest = plain.container("backup"), plain.container("guest")
    wait_until(lambda: plain.http("GET", f"/networks/{network}")[0] == 200)
    backup_address = plain.attach(backup, "--network", network, "--hostname", "backup").ip
    plain.attach(guest, "--network", network)
    (replica,) = (one["IPAddress"] for one in podman.inspect("shop")["NetworkSettings"]["Networks"].values())
    at = {name: address_of(docker, f"sites_{name}_1") for name in ("proxy", "shop", "blog", "db")}

    def reaches(name: str, address: object, port: int) -> bool:
        command = ("sh", "-c", ASK.format(address, port))
        if name == "replica":
            return podman.in_container("shop", *command, check=False) == "hello"
        return docker.inside(f"sites_{name}_1", *command, check=False) == "hello"

    for way in [("proxy", one, 8080) for one in (at["shop"], at["blog"], replica)]:
        wait_until(lambda way=way: reaches(*way), what=f"{way}")
    for name in ("shop", "replica"):
        wait_until(lambda name=name: reaches(name, "db", 5432), what=f"{name} reaches db")
    assert is_allowed(backup, at["db"], 8080)
    assert is_allowed(client, plain.address, 443)
    with Echo(backup, 80):
        refused = [
            *(("blog", one, 8080) for one in (at["shop"], replica)),
            *((name, at["db"], 5432) for name in ("blog", "proxy")),
            ("replica", at["blog"], 8080),
            ("replica", at["db"], 8080),
            ("proxy", replica, 5432),
            ("db", backup_address, 80),
        ]
        assert [way for way in refused if reaches(*way)] == []
    assert all(attempt(guest, one, 443) != ANSWERED for one in (*at.values(), replica))
    assert re.search(r"blog \(\S+\) +5432/tcp", plain.tulle("policy", "ls", "db"))

    podman.tulle("policy", "add", "shop", "blog:8080")
    podman.podman("restart", "--time", "0", "shop")
    wait_until(lambda: ["proxy:8080", "blog:8080"] in rules(plain, "shop"), what="its rules stay")
    failed = podman.podman(*start, "--label", f"{LABEL}=web:http", IMAGE, "true", check=False)
    assert "'web:http' names no port" in failed.stderr
    podman.podman("rm", "--force", "--time", "0", "shop")
    assert_healthy(docker.host, podman, plain)


def test_image_labels_and_invalid_labels_open_nothing(engine: Engine) -> None:
    host, closed = engine.host, ("--network", "closed")
    engine.docker("network", "create", "-d", "tulle", "-o", "tulle.closed=true", "closed")
    engine.docker("create", "--name", "base", IMAGE, "true")
    engine.docker("commit", "--change", f"LABEL {LABEL}=guest", "base", "greedy")
    engine.docker("run", "-d", "--name", "greedy", *closed, "greedy", "sh", "-c", SERVER)
    engine.docker(
        "run", "-d", "--name", "kind", *closed, "-l", f"{LABEL}=guest:443", "greedy", "sh", "-c", SERVER
    )
    engine.run("odd", "sh", "-c", SERVER, options=[*closed, "-l", f"{LABEL}=guest:https", "-p", "8099:443"])
    guest = host.container("guest")
    host.attach(guest, *closed, "--hostname", "guest")
    assert is_allowed(guest, address_of(engine, "kind"), 443)
    for name in ("greedy", "odd"):
        wait_until(lambda name=name: attempt(guest, address_of(engine, name), 443) == RESET)
    for text in (  # a default-deny network refuses connections before the labels are read
        f"the label {LABEL} of greedy is inherited from the image, and is ignored",
        f"the rules of odd allow nobody, because its label {LABEL} is wrong: 'guest:https'",
        "the `ports` 443/tcp of odd refuse external clients",
    ):
        wait_until(lambda text=text: text in host.view("status"), what=text)
    engine.run("side", options=["--network", "container:kind", "-l", f"{LABEL}=web"])
    wait_until(lambda: f"the label {LABEL} of side has no effect" in host.view("status"))
    engine.docker("rm", "-f", "side", "greedy", "kind", "odd")
    wait_until(lambda: "no problems" in host.view("status"))
    with pytest.raises(CommandFailed, match="only for isolated networks"):
        engine.docker(
            "network", "create", "-d", "tulle", "--ipam-driver", "tulle", "-o", "tulle.closed=1", "no"
        )


def test_nothing_arrives_before_the_label_is_read(engine: Engine) -> None:
    """The network is not default-deny, and the container listens from its first moment."""
    engine.docker("network", "create", "-d", "tulle", "open")
    thief = engine.host.container("thief")
    engine.host.attach(thief, "--network", "open")
    flood = thief.start("ping", "-q", "-b", "-i", "0.002", "-I", "tulle0", "255.255.255.255")
    listen = ("sh", "-c", "sleep 1; grep Icmp: /proc/net/snmp | tail -1 | cut -d ' ' -f 2")
    run = ("run", "--rm", "--network", "open")
    try:
        for _ in range(3):
            assert engine.docker(*run, "-l", f"{LABEL}=web", IMAGE, *listen).stdout.strip() == "0"
        engine.run("ruled", options=["--network", "open", "-l", f"{LABEL}=web"])
        wait_until(lambda: int(engine.docker(*run, IMAGE, *listen).stdout) > 0, what="others stay open")
    finally:
        flood.kill()
        engine.docker("rm", "-f", "ruled", check=False)


def test_rules_last_until_the_container_is_removed(engine: Engine) -> None:
    host = engine.host
    web, other = host.container("web"), host.container("other")
    for box, name in ((web, "web"), (other, "other")):
        host.attach(box, "--hostname", name)
    engine.run("db", "sh", "-c", SERVER, options=["--network", "tulle"])
    engine.run("attached", "sh", "-c", SERVER, options=["-l", f"{LABEL}=web"])
    attached = host.tulle("container", "attach", "attached")
    wait_until(lambda: host.tulle("policy", "add", "db", "web:5432"), what="Docker has named it")

    def check() -> None:
        for address in (address_of(engine, "db"), attached):
            assert is_allowed(web, address, 5432)
            wait_until(lambda address=address: attempt(other, address, 5432) == RESET)

    check()
    engine.docker("restart", "db")
    check()
    host.kill()
    host.relaunch()
    check()
    engine.docker("rename", "db", "store")
    wait_until(lambda: rules(host, "store") == [["web:5432"]])
    engine.docker("rm", "-f", "store", "attached")
    engine.run("db", "sh", "-c", SERVER, options=["--network", "tulle"])
    assert is_allowed(other, address_of(engine, "db"), 5432)


def test_a_network_that_is_not_default_deny_is_reported(lab: Lab) -> None:
    (engine,), other = joined_engines(lab, 1), lab.host()
    other.launch(engine.host)
    other.tulle("network", "create", "shop")
    other.attach(other.container("box"), "--network", "shop")
    engine.wait_network("shop")
    wait_until(lambda: engine.host.json("network", "ls")["networks"][0]["hosts"], what="it is in use")
    engine.docker("network", "rm", "shop")
    engine.docker("network", "create", "-d", "tulle", "-o", "tulle.closed=true", "shop")
    with pytest.raises(CommandFailed, match="is not default-deny on other hosts, and cannot change"):
        engine.run("db", options=["--network", "shop"])
    wait_until(lambda: "is not default-deny" in engine.host.view("status"))
    engine.docker("rm", "db")
    engine.docker("network", "rm", "shop")
    wait_until(lambda: "is not default-deny" not in engine.host.view("status"))


def test_the_rules_of_attach_also_apply_on_docker_networks(engine: Engine) -> None:
    engine.docker("network", "create", "-d", "tulle", "--ipam-driver", "tulle", "both")
    engine.run("twice", options=["--network", "both", "--stop-timeout", "0"])
    engine.run("beside", options=["--network", "both", "--stop-timeout", "0"])
    ping = ("sh", "-c", f"ping -c 1 -W 1 {address_of(engine, 'twice')} >/dev/null && echo yes")
    wait_until(lambda: engine.inside("beside", *ping, check=False) == "yes")
    engine.host.tulle("container", "attach", "--allow", "web:80", "twice")
    assert engine.inside("beside", *ping, check=False) == ""
    engine.docker("rm", "--force", "twice", "beside")
    engine.docker("network", "rm", "both")


def test_two_projects_on_one_network_keep_their_own_rules(engine: Engine) -> None:
    host, projects = engine.host, {"red1": "red", "red2": "red", "blue1": "blue"}
    engine.docker("network", "create", "--driver", "tulle", "common")
    for name, project in projects.items():
        labels = [f"--label=com.docker.compose.{label}" for label in (f"project={project}", "service=queue")]
        engine.run(name, options=["--network", "common", "--network-alias", "queue", *labels])
    wait_until(lambda: rules(host, "queue") == [None] * 3)
    refusal = host.refuses("policy", "add", "queue", "web").stderr
    assert address_of(engine, "blue1") in refusal
    assert "queue.common" not in refusal
    assert rules(host, "queue") == [None] * 3

    engine.docker("rm", "--force", "blue1")
    engine.docker("network", "connect", "--alias", "queue", "tulle", "red2")
    wait_until(lambda: len(rules(host, "queue")) == 3)
    host.tulle("policy", "add", "queue", "web")
    assert rules(host, "queue") == [["web"]] * 3
    advice = notes(host, "port", "add", "5672", "queue", "--network", "common")
    assert "`tulle policy add red1 outside:5672`" in advice
    host.tulle("port", "rm", "5672")
    engine.docker("rm", "--force", "red1", "red2")
