"""A real Traefik with the files of docs/second-server.md. `.ci/run packages` runs the whole page."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from lab import Lab, run, wait_until
from lab.debian import REPOSITORY
from lab.engines import Engine, joined_engines
from systems.stack import guide, images
from systems.stack.providers import objects_of
from testlib.health import assert_healthy

TEMPLATE = '{{ env "HOME" }} {{{ \\{{ "\N{PILE OF POO}" # : }}'
LABELS = {
    "enable": "true",
    "http.routers.admin.rule": "Host(`admin.example.org`)",
    "http.routers.admin.middlewares": "auth@docker, marked",
    "http.routers.admin.service": "admin@docker",
    "http.middlewares.auth.basicauth.users": "admin:$apr1$salt$hash",
    "http.middlewares.marked.headers.customresponseheaders.X-Note": TEMPLATE,
    "tcp.routers.raw.rule": "HostSNI(`raw.example.org`)",
    "tcp.routers.raw.tls": "true",
}


class Stack:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.engines = self.first, self.second = joined_engines(lab, 2)
        self._compose = run([REPOSITORY / "scripts/docker-compose"], timeout=600).stdout.strip()
        self.program_mount = "{0}:{0}:ro".format(images.traefik_program())
        traefik = images.traefik(lab.directory, mounted=True)
        self.first.docker("import", *images.IMPORT_OPTIONS, traefik, "traefik:v3.7")
        stand_in = images.stand_in(lab.directory)
        for engine in self.engines:
            engine.docker("import", *images.IMPORT_OPTIONS, "-c", "EXPOSE 8080", stand_in, "my-application")
            engine.docker("tag", "my-application", "postgres:17")
        self.first.docker("network", "create", "-d", "tulle", "proxy")
        self.compose(self.first, "proxy", "up -d")
        self.compose(self.first, "shop", "up -d")
        for network in ("proxy", "shop_default"):
            self.second.wait_network(network)
        self.compose(self.second, "shop", "up -d --scale db=0")
        self._pages = {engine: engine.inspect("shop-web-1")["Config"]["Hostname"] for engine in self.engines}

    def compose(self, engine: Engine, project: str, command: str) -> None:
        text = guide.AFTER[project].replace("/var/lib/tulle", str(engine.host.state))
        text = text.replace("interval: 5s", "interval: 1s")
        text = text.replace("- acme:/acme", f"- acme:/acme\n      - {self.program_mount}")
        environment = engine.host.environment() | {"DB_PASSWORD": "unused"}
        engine.host.run(self._compose, "-f", "-", *command.split(), text=text, env=environment, timeout=120)

    def expect(self, *engines: Engine) -> None:
        """Wait until exactly the replicas on these hosts respond, and no request fails."""
        curl = "curl", "-fsk", "--fail-early", "-m", "5", "--noproxy", "*"
        site = "--connect-to", f"::{self.first.host.address}:", f"https://{guide.SITE}/?[1-6]"
        pages = {self._pages[engine] for engine in engines}
        wait_until(lambda: set(self.first.host.run(*curl, *site).stdout.split()) == pages, 30, interval=0.3)


@pytest.fixture(scope="module")
def stack() -> Iterator[Stack]:
    with Lab() as lab:
        yield Stack(lab)


@pytest.fixture(autouse=True)
def ends_healthy(stack: Stack) -> Iterator[None]:
    yield
    assert_healthy(*(engine.host for engine in stack.engines))


def labelled(engine: Engine, name: str, labels: dict[str, str], *options: str) -> None:
    engine.run(name, options=[*options, *(f"--label=traefik.{key}={labels[key]}" for key in labels)])


def test_a_plain_up_adds_a_replica_and_no_database(stack: Stack) -> None:
    stack.expect(*stack.engines)
    assert stack.second.docker("ps", "--all", "--format={{.Names}}").stdout.split() == ["shop-web-1"]
    assert not list(stack.second.host.state.glob("traefik*"))
    for engine in stack.engines:
        assert "Traefik" not in engine.host.view("status")


def test_labels_give_the_routes_of_the_docker_provider(stack: Stack) -> None:
    """A second Traefik on another network has both providers. It is not root."""
    engine = stack.first
    engine.docker("network", "create", "-d", "tulle", "office")
    # Docker tells its provider the exposed ports only of containers that are on a bridge.
    labelled(engine, "admin", LABELS | {"docker.network": "office"}, "--expose=9000", "--expose=10000")
    engine.docker("network", "connect", "office", "admin")
    labelled(engine, "typo", {"enable": "true", "http.routers.typo.rul": "{{"}, "--network=office")
    labelled(engine, "private", {"http.routers.private.rule": "Path(`/`)"}, "--network=office", "--expose=80")
    mounts = f"-v{engine.host.state}/traefik-office:/tulle:ro", f"-v{engine.socket}:/var/run/docker.sock"
    options = "--name=office", "--network=office", f"--user=1000:{engine.socket.stat().st_gid}", *mounts
    flags = "--api.insecure", "--providers.file.directory=/tulle", "--providers.docker.exposedbydefault=false"
    own, mount_point = stack.lab.directory / "dynamic", engine.host.state / "traefik-office/own"
    for directory in (own, mount_point):
        directory.mkdir(parents=True)
    engine.docker(
        "run", "-d", *options, f"-v{own}:/tulle/own:ro", "-v", stack.program_mount, "traefik:v3.7", *flags
    )

    def compared() -> dict[str, Any]:
        raw_data = json.loads(engine.inside("office", "wget", "-qO-", "http://127.0.0.1:8080/api/rawdata"))
        expected = {
            name: value for name, value in objects_of(raw_data, "docker").items() if "shop" not in name
        }
        assert objects_of(raw_data, "file") == expected, engine.docker("logs", "--tail=9", "office").stdout
        return expected

    objects = wait_until(compared, interval=0.5)
    assert objects["routers.admin"]["status"] == "enabled"
    assert objects["middlewares.marked"]["headers"]["customResponseHeaders"] == {"X-Note": TEMPLATE}

    (own / "auth.yml").write_text("http: {middlewares: {auth: {basicAuth: {users: ['own:hash']}}}}")
    mount_point.touch()
    url = "http://127.0.0.1:8080/api/http/middlewares/auth@file"
    wait_until(lambda: "own:hash" in engine.inside("office", "wget", "-qO-", url), what="own files apply")
    engine.docker("rm", "-f", "office", "admin", "typo", "private")
    wait_until(
        lambda: not list(engine.host.state.glob("traefik-office/*.yml")), what="the hashes are deleted"
    )


def test_the_other_host_reports_a_container_that_traefik_cannot_reach(stack: Stack) -> None:
    labelled(stack.second, "lost", LABELS, "--network=shop_default")
    wait_until(lambda: "Traefik shares no tulle network with lost" in stack.second.host.view("status"))
    stack.second.docker("network", "connect", "proxy", "lost")
    wait_until(lambda: "admin.example.org" in (stack.first.host.state / "traefik/tulle.yml").read_text())
    assert "Traefik" not in stack.second.host.view("status")
    stack.second.docker("rm", "-f", "lost")


def test_servers_follow_drains_and_failed_hosts(stack: Stack) -> None:
    first, second = stack.engines
    second.host.tulle("drain")
    stack.expect(first)
    second.host.tulle("drain", "--undo")
    stack.expect(first, second)
    stack.lab.partition([first.host], [second.host])
    stack.expect(first)
    stack.lab.heal()
    stack.expect(first, second)


def test_routes_outlast_the_daemon(stack: Stack) -> None:
    first, second = stack.engines
    second.docker("pause", "shop-web-1")
    stack.expect(first)
    first.host.stop()
    stack.expect(first)
    second.docker("unpause", "shop-web-1")
    first.host.relaunch()
    stack.expect(first, second)
