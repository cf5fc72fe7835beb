"""An external network gets tulle's allocator, although Debian 13's Compose refers to it by its ID."""

import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from plugin_containers import address, ipam_driver, start

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, EngineHost, matching_client
from testlib.advice import followed
from tulle.problems import Code

SCRIPTS = Path(__file__).parents[3] / "scripts"
PLUGINS = "/usr/libexec/docker"
SERVICE = {"image": IMAGE, "command": "sleep infinity", "stop_signal": "SIGKILL"}
SERVICES = "web", "admin"
REMEDY_SECONDS = 10


class HostWithCompose(EngineHost):
    places = (*EngineHost.places, PLUGINS)


def docker(engine: Engine, *words: str, text: str | None = None) -> None:
    """The engine's own command line, which runs the Compose plugin."""
    engine.host.run(matching_client(), *words, text=text, env=engine.host.environment(), timeout=120)


def compose(engine: Engine, network: str, *words: str) -> None:
    networks = {"default": {"name": network, "external": True}}
    file = {"name": network, "services": dict.fromkeys(SERVICES, SERVICE), "networks": networks}
    docker(engine, "compose", "--file", "-", *words, text=json.dumps(file))


@pytest.fixture
def debian_13(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> list[Engine]:
    """Two joined engines, the first with Compose."""
    programs = subprocess.check_output([SCRIPTS / "docker-engine", "trixie"], text=True).strip()
    unpack = [str(SCRIPTS / "unpack-debian"), "trixie", "compose", "docker-compose", "libc6"]
    unpacked = Path(subprocess.check_output(unpack, text=True).strip()).parent
    monkeypatch.setenv("PATH", programs, prepend=os.pathsep)
    made = [Engine(lab, kind=HostWithCompose), Engine(lab)]
    shutil.copytree(f"{unpacked}{PLUGINS}", made[0].host.private(PLUGINS), dirs_exist_ok=True)
    for engine in made:
        engine.start()
    lab.form_cluster([engine.host for engine in made])
    for engine in made:
        engine.wait_network()
    return made


def test_an_external_network_gets_tulles_allocator(debian_13: list[Engine]) -> None:
    first, second = debian_13
    docker(first, "network", "create", "-d", "tulle", "shop")
    compose(first, "shop", "up", "-d")
    assert ipam_driver(first, "shop") == "tulle"
    names = [f"shop-{service}-1" for service in SERVICES]
    assert first.inspect(names[0])["HostConfig"]["NetworkMode"] == first.api("GET", "/networks/shop")[1]["Id"]
    before = {name: address(first, name, "shop") for name in names}
    wait_until(lambda: all(first.host.knows(f"{service}.shop") for service in SERVICES))
    compose(first, "shop", "stop")
    for name in sorted(names, key=before.__getitem__, reverse=True):
        first.docker("start", name)
    assert {name: address(first, name, "shop") for name in names} == before

    # As after an upgrade from 0.16: a running container has kept this network from being replaced.
    start(first, "guest")
    docker(first, "network", "create", "-d", "tulle", "blog")
    docker(first, "network", "connect", "blog", "guest")
    compose(first, "blog", "up", "-d")
    first.docker("rm", "--force", "guest")
    second.wait_network("blog")
    start(second, "proxy", network="blog")
    with followed(Code.ADDRESSES_UNSTABLE, first.host.report, "the network blog") as advice:
        advice.run(lambda command: compose(first, "blog", *command.split()[2:]), "docker compose")
        time.sleep(REMEDY_SECONDS)
        compose(first, "blog", "up", "-d")
    assert ipam_driver(first, "blog") == "tulle"
