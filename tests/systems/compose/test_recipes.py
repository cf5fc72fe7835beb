"""The manual's short recipes, with its own commands and settings, on two hosts with the current Compose."""

import json
import re
import shlex
import socket
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import yaml

from lab import Host, Lab, run, wait_until
from lab.debian import REPOSITORY
from lab.engine_image import HOST_LIBRARIES, image_archive
from lab.engines import CLIENT, IMAGE, Engine, joined_engines
from lab.host import tulle_program
from systems.stack import guide
from testlib.health import assert_healthy

SERVER = {"image": IMAGE, "command": "httpd -f -p 8080 -h /etc", "stop_signal": "SIGKILL"}
"""It serves its container's host name."""
SPANNING = {"networks": {"default": {"driver": "tulle"}}}


@pytest.fixture(scope="module")
def own_lab() -> Iterator[Lab]:
    with Lab() as lab:
        yield lab


@pytest.fixture(scope="module")
def cluster(own_lab: Lab) -> list[Engine]:
    return joined_engines(own_lab, 2)


@pytest.fixture(autouse=True)
def ends_healthy(cluster: list[Engine]) -> Iterator[None]:
    yield
    assert_healthy(*(engine.host for engine in cluster))


def block(page: str, heading: str) -> str:
    """The first code block after a heading."""
    section = (REPOSITORY / "docs" / page).read_text().partition(f"# {heading}\n")[2]
    return str(re.findall(r"^```\w+\n(.*?)^```", section, re.MULTILINE | re.DOTALL)[0])


def write_project(engine: Engine, name: str, project: dict[str, object], variables: str = "") -> Path:
    directory = engine.host.directory / name
    directory.mkdir()
    (directory / "compose.yaml").write_text(json.dumps(project))
    (directory / ".env").write_text(f"{variables}\n")
    return directory


def type_command(engine: Engine, directory: Path, command: str) -> None:
    compose = run([REPOSITORY / "scripts/docker-compose"], timeout=600).stdout.strip()
    command = command.replace("tulle project", f"{shlex.join(tulle_program())} project")
    command = command.replace("docker compose", compose).replace("docker ", f"{CLIENT} ")
    engine.host.run("sh", "-ec", f"cd {directory}; {command}", env=engine.host.environment(), timeout=180)


def fetch(engine: Engine, container: str, server: str) -> str:
    url = f"http://{server}:8080/hostname"
    return engine.inside(container, "timeout", "5", "wget", "-qO-", url, check=False)


def reaches(engine: Engine, container: str, server: str, host_name: str) -> None:
    wait_until(lambda: fetch(engine, container, server) == host_name, what=f"{container} reaches {server}")


def test_staging_with_another_name_is_isolated(cluster: list[Engine]) -> None:
    (variable,) = re.findall(r"`(COMPOSE_PROJECT_NAME=.*?)`", (REPOSITORY / "docs/docker.md").read_text())
    for engine, stage, variables in zip(cluster, ("production", "staging"), ("", variable), strict=True):
        project = SPANNING | {"name": "store", "services": {"api": SERVER | {"hostname": stage}}}
        type_command(engine, write_project(engine, "store", project, variables), "docker compose up -d")
    reaches(cluster[1], "shop-staging-api-1", "api", "staging")
    production = cluster[0].inspect("store-api-1")["NetworkSettings"]["Networks"]["store_default"]
    assert {fetch(cluster[1], "shop-staging-api-1", "api") for _ in range(10)} == {"staging"}
    assert fetch(cluster[1], "shop-staging-api-1", production["IPAddress"]) == ""


def connects(client: Host, host: Host) -> bool:
    with client.socket(kind=socket.SOCK_STREAM) as connection:
        connection.settimeout(2)
        return connection.connect_ex((str(host.address), 8443)) == 0


def test_one_label_opens_a_port_only_to_the_office(own_lab: Lab, cluster: list[Engine]) -> None:
    office, stranger = own_lab.host(), own_lab.host()
    labels = block("published-ports.md", "Block a client").replace("198.51.100.0/24", f"{office.address}/32")
    service = SERVER | yaml.safe_load(labels) | {"command": "httpd -f -p 443"}
    directory = write_project(cluster[0], "intranet", SPANNING | {"services": {"web": service}})
    type_command(cluster[0], directory, "docker compose up -d")
    for engine in cluster:
        wait_until(partial(connects, office, engine.host), what="the office connects")
        assert not connects(stranger, engine.host)


def test_nginx_follows_a_container_to_another_host(cluster: list[Engine]) -> None:
    first, second = cluster
    first.docker("network", "create", "-d", "tulle", "site")
    second.wait_network("site")
    executable = run([REPOSITORY / "scripts/unpack-nginx"], timeout=600).stdout.strip()
    paths = "".join(
        f"{kind}_temp_path /tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    recipe = block("reverse-proxy.md", "nginx and other proxies")
    server = f"access_log off; {paths} server {{ listen 8080; location / {{ {recipe} }} }}"
    settings = f"user root; pid /tmp/pid; daemon off; events {{}} http {{ {server} }}"
    volumes = [f"--volume={volume}" for volume in (*HOST_LIBRARIES, f"{executable}:/nginx:ro")]
    script = 'echo "$0" >/tmp/conf; exec /nginx -e stderr -c /tmp/conf'
    first.run("nginx", "sh", "-c", script, settings, options=["--network=site", *volumes])
    for engine in cluster:
        name = f"on-{engine.host.short}"
        engine.run("web", *SERVER["command"].split(), options=["--network=site", "--hostname", name])
        reaches(first, "nginx", "127.0.0.1", name)
        engine.docker("rm", "--force", "web")


def test_a_static_address_is_reachable_from_another_host(cluster: list[Engine]) -> None:
    project = yaml.safe_load(block("docker.md", "Static IP addresses"))
    ((name, service),) = project["services"].items()
    service |= SERVER | {"hostname": name}
    directory = write_project(cluster[0], "static", project)
    type_command(cluster[0], directory, "docker compose up -d")
    network = f"{project['name']}_default"
    cluster[1].wait_network(network)
    cluster[1].run("static-client", options=["--network", network])
    reaches(cluster[1], "static-client", service["networks"]["default"]["ipv4_address"], name)


def test_a_second_traefik_is_no_problem(cluster: list[Engine]) -> None:
    """`.ci/run packages` follows the whole guide, with a real Traefik."""
    cluster[0].docker("network", "create", "-d", "tulle", "proxy")
    idle = 'ENTRYPOINT ["sh", "-c", "sleep 1d", "-"]'
    for engine in cluster:
        engine.docker("import", "--change", idle, image_archive(), "traefik:v3.7")
        engine.wait_network("proxy")
        text = guide.WITH_TWO_PROXIES["proxy"].replace("/var/lib/tulle", str(engine.host.state))
        directory = write_project(engine, "proxy", yaml.safe_load(text))
        type_command(engine, directory, "touch dns.env; docker compose up -d")
    for host in (engine.host for engine in cluster):
        wait_until(lambda host=host: host.tulle("container", "ls", "--all-hosts").count("traefik:v3.7") == 2)


def test_kamals_commands(cluster: list[Engine]) -> None:
    """As in lib/kamal/commands of Kamal 2.12. Its proxy gets a container's short ID as the target."""
    first, second = cluster
    type_command(first, first.host.directory, block("deploy.md", "Kamal"))
    server = SERVER["command"].split()
    for engine in cluster:
        engine.wait_network("kamal")
        assert "already exists" in engine.docker("network", "create", "kamal", check=False).stderr
        engine.run("kamal-proxy", options=["--network=kamal", "--publish=8081:80"])
    first.run("shop-db", *server, options=["--network=kamal", "--hostname=db"])
    for engine in cluster:
        name = f"on-{engine.host.short}"
        container_id = engine.run("shop-web-v1", *server, options=["--network=kamal", "--hostname", name])
        reaches(engine, "kamal-proxy", container_id[:12], name)
    reaches(second, "shop-web-v1", "shop-db", "db")


def test_komodos_commands(cluster: list[Engine]) -> None:
    """As in bin/periphery/src/api/compose.rs of Komodo 2.3."""
    services = {name: SERVER | {"hostname": name} for name in ("db", "web")}
    for engine, stack, extra in zip(cluster, "ab", ("--no-deps db", "--no-deps web"), strict=True):
        directory = write_project(engine, stack, SPANNING | {"name": stack, "services": services})
        type_command(
            engine, directory, f"docker compose -p blog -f compose.yaml --env-file .env up -d {extra}"
        )
    reaches(cluster[1], "blog-web-1", "db", "db")


def test_coolifys_commands(cluster: list[Engine]) -> None:
    """As in StandaloneDocker.php and ApplicationDeploymentJob.php of Coolify 4.3."""
    type_command(cluster[0], cluster[0].host.directory, block("deploy.md", "Coolify"))
    for engine, uuid in zip(cluster, ("database1", "application1"), strict=True):
        engine.docker("network", "create", "--attachable", "coolify")
        engine.run("coolify-proxy", options=["--network=coolify", "--publish=8082:80"])
        engine.wait_network("mesh")
        engine.docker("network", "connect", "mesh", "coolify-proxy")
        service = SERVER | {
            "container_name": uuid,
            "hostname": uuid,
            "networks": {"mesh": {"aliases": [uuid]}},
        }
        network = {"external": True, "name": "mesh", "attachable": True}
        directory = write_project(engine, uuid, {"services": {uuid: service}, "networks": {"mesh": network}})
        type_command(engine, directory, "docker compose up -d")
        reaches(engine, "coolify-proxy", uuid, uuid)
    reaches(cluster[1], "application1", "database1", "database1")
