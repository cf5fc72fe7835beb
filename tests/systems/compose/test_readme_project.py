"""The quick start's project on the README's cluster. ``make test-kernels`` runs it with kernel WireGuard."""

import shlex
from pathlib import Path

import pytest

from lab import CommandFailed, Lab, machine, run, wait_until
from lab.engine_image import image_archive
from lab.engines import Engine, EngineHost
from lab.wait import SLOWNESS
from testlib import quick_start
from testlib.health import assert_healthy

ROOT = Path(__file__).parents[3]
PORTS = {"postgres:17": 5432, "adminer": 8080}
"""By image. Their stand-ins serve the container's host name there."""


class ContainerdHost(EngineHost):
    """To delay containers while it replaces a new network, the daemon must find containerd's settings."""

    places = (*EngineHost.places, "/etc/containerd")


def start_engine(lab: Lab) -> Engine:
    """With a separate containerd, as on Debian: dockerd does not wait long enough for an emulated CPU."""
    engine = Engine(lab, kind=ContainerdHost)
    settings = engine.host.private("/etc/containerd") / "config.toml"
    settings.write_text(
        f'version = 2\nroot = "{engine.host.directory}/containerd"\n'
        'disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n'
    )
    engine.host.start("containerd", "--config", settings, env=engine.host.environment())
    wait_until(engine.host.private("/run/containerd").joinpath("containerd.sock").exists, 60, "containerd")
    engine.options.append("--containerd=/run/containerd/containerd.sock")
    engine.begin_start()
    return engine


def compose_up(engine: Engine, service: str) -> None:
    for image, port in PORTS.items():
        server = f'CMD ["httpd", "-f", "-p", "{port}", "-h", "/etc"]'
        engine.docker("import", "--change", server, image_archive(), image)
    arguments = quick_start.plain_up(service).removeprefix("docker compose")
    directory = engine.host.directory  # its name differs between the hosts
    (directory / "compose.yaml").write_text(quick_start.COMPOSE_FILE)
    (directory / ".env").write_text("DB_PASSWORD=unused\n")
    compose = run([ROOT / "scripts/docker-compose"], timeout=600).stdout.strip()
    command = compose, "--project-directory", directory, *shlex.split(arguments)
    engine.host.run(*command, env=engine.host.environment(), timeout=60 * SLOWNESS)


def fetch(url: str) -> tuple[str, ...]:
    return "busybox", "timeout", str(3 * SLOWNESS), "busybox", "wget", "-qO-", f"http://{url}/hostname"


def test_the_readmes_project_runs_on_two_hosts(lab: Lab) -> None:
    first, second = engines = start_engine(lab), start_engine(lab)
    for engine in engines:
        engine.wait_ready()
    first.host.begin_launch()
    second.host.begin_launch(first.host)
    for engine in engines:
        engine.host.wait_ready()
        engine.wait_network()
    lab.wait_connected(lab.hosts)

    compose_up(first, "db")
    second.wait_network("shop_default")
    compose_up(second, "web")
    with pytest.raises(CommandFailed, match="has its data on"):
        compose_up(second, "db")

    db_name = first.inspect("shop-db-1")["Config"]["Hostname"]
    web_name = second.inspect("shop-web-1")["Config"]["Hostname"]
    assert wait_until(lambda: second.inside("shop-web-1", *fetch("db:5432"))) == db_name
    for host in lab.hosts:
        assert wait_until(lambda host=host: host.run(*fetch("127.0.0.1:8080")).stdout.strip()) == web_name

    second.run("other", options=["--network", "shop_default"])
    wait_until(lambda: second.inside("other", *fetch("web:8080")))
    assert second.inside("other", *fetch("db:5432"), check=False) == ""

    expected = "wireguard" if machine.has_link_kind("wireguard") else "sleeve"
    wait_until(lambda: f" {expected} " in first.host.view("connections"), what=f"{expected} is used")
    assert second.inside("shop-web-1", *fetch("db:5432")) == db_name
    assert_healthy(*lab.hosts)
