"""A project on two hosts, with the current Docker Compose. `.ci/run compose` runs these tests."""

import re
from collections.abc import Generator
from pathlib import Path

import pytest
from compose_project import Project, compose, program

from lab import Lab, Mode, wait_until
from lab.engines import IMAGE, Engine, joined_engines
from lab.namespace import CommandFailed
from testlib.health import assert_healthy

__all__ = ["program"]  # fixtures

pytestmark = pytest.mark.mode(Mode.ALWAYS_IPV6)

PAGE = Path(__file__).parents[3] / "docs" / "docker.md"


@pytest.fixture(scope="module")
def joined() -> Generator[list[Engine]]:
    with Lab() as lab:
        yield joined_engines(lab, 2)


def test_services_find_only_those_of_their_project(program: str, joined: list[Engine]) -> None:
    first, second = joined
    red = Project(program, "red", "internal: false")
    blue = Project(program, "blue", "driver_opts: {tulle.ipv6: 'false'}")
    for project in (red, blue):
        project.start(first, second)
    for project in (red, blue):
        assert project.read(second) == project.read(second, "database") == project.name
    wait_until(lambda: "fd74:" in second.inside("red-web-1", "nslookup", "-type=aaaa", "db.", check=False))
    assert "fd74:" not in second.inside("blue-web-1", "nslookup", "-type=aaaa", "db.", check=False)
    assert "inet6" not in second.inside("blue-web-1", "ip", "address", "show", "eth0")


def test_down_and_up_on_one_host(program: str, joined: list[Engine]) -> None:
    first, second = joined
    shop = Project(program, "shop", "ipam: {config: [{subnet: 172.28.0.0/24}]}")
    shop.start(first, second)
    # A host that does not know the other's container would remove the network on all hosts.
    wait_until(lambda: len(second.host.json("network", "inspect", shop.network)["hosts"]) == 2)
    for _ in range(2):
        shop.compose(second, "down")
        second.wait_network(shop.network)
        shop.compose(second, "up", "--detach", "web")
        assert shop.read(second) == "shop"
    shop.compose(second, "down")
    wait_until(lambda: len(first.host.json("network", "inspect", shop.network)["hosts"]) == 1)
    shop.compose(first, "down")
    for engine in joined:
        wait_until(lambda: engine.api("GET", f"/networks/{shop.network}")[0] == 404)  # noqa: B023


def test_a_changed_network_takes_effect_host_by_host(program: str, joined: list[Engine]) -> None:
    first, second = joined
    blog = Project(program, "blog", "ipam: {config: [{subnet: 172.29.0.0/24}]}")
    blog.start(first, second)
    wait_until(lambda: len(first.host.json("network", "inspect", blog.network)["hosts"]) == 2)
    blog.settings += ", internal: true"
    # Compose 5 connects the containers that it keeps to the new network without their aliases.
    update = "up", "--detach", "--force-recreate"
    blog.compose(first, *update, "db")
    assert "default" not in first.inside("blog-db-1", "ip", "route")
    warning = f"the network {blog.network} was changed, but containers on"
    for engine in joined:
        wait_until(lambda: warning in engine.host.view("status"))  # noqa: B023

    blog.compose(second, *update, "web")
    assert blog.read(second) == "blog"
    assert "default" not in second.inside("blog-web-1", "ip", "route")
    for engine in joined:
        assert engine.api("GET", f"/networks/{blog.network}")[1]["Internal"]
        wait_until(lambda: warning not in engine.host.view("status"))  # noqa: B023
    wait_until(lambda: first.host.tulle("network", "ls").count(blog.network) == 1)


def test_a_network_that_is_created_again_is_not_replaced(joined: list[Engine]) -> None:
    """Docker 27 and later choose the lowest free subnet, which is that of the removed network."""
    first, second = joined
    first.docker("network", "create", "-d", "tulle", "again")
    second.wait_network("again")
    second.run("server", options=["--network", "again"])
    wait_until(lambda: first.host.json("network", "inspect", "again")["hosts"], what="it is in use")
    assert first.api("DELETE", "/networks/again")[0] == 204
    created = first.api("POST", "/networks/create", {"Name": "again", "Driver": "tulle"})[1]["Id"]
    first.run("client", options=["--network", "again"])
    wait_until(lambda: first.inside("client", "ping", "-c1", "-W1", "server"))
    assert first.api("GET", "/networks/again")[1]["Id"] == created


STORAGE = f"""
x-service: &service {{image: "{IMAGE}", command: sleep 1000, stop_signal: SIGKILL}}
services:
  db: {{<<: *service, volumes: [/var/lib/data]}}
  files: {{<<: *service, volumes: ["DIRECTORY:/srv"]}}
  web: {{<<: *service, volumes: ["DIRECTORY:/srv:ro"], depends_on: [db]}}
networks:
  default: {{driver: tulle}}
"""


def claims_of(project: str, engine: Engine) -> int:
    return sum(row["project"] == project for row in engine.host.json("project", "ls")["claims"])


def test_a_second_database_is_refused(program: str, joined: list[Engine], tmp_path: Path) -> None:
    """The remedy of the message starts the rest, and updates and one-off containers keep working."""
    first, second = joined
    text = STORAGE.replace("DIRECTORY", str(tmp_path))
    compose(program, first, "store", text, "up", "--detach")
    second.wait_network("store_default")
    wait_until(lambda: claims_of("store", second) == 2)
    for service, mount in (("db", "the volume at /var/lib/data"), ("files", f"the directory {tmp_path}")):
        with pytest.raises(CommandFailed) as refused:
            compose(program, second, "store", text, "up", "--detach", service)
        assert f"has its data on {first.host.short} ({mount})" in refused.value.stderr
    with pytest.raises(CommandFailed) as refused:
        compose(program, second, "store", text, "up", "--detach")
    compose(
        program,
        second,
        "store",
        text,
        *re.findall(r"`docker compose (.*?)`", refused.value.stderr)[0].split(),
    )
    assert not second.inspect("store-db-1")["State"]["Running"]
    wait_until(lambda: second.inside("store-web-1", "ping", "-c1", "-W1", "db"))

    (migration,) = re.findall(r"run a migration.*?`docker compose (run .*?) COMMAND`", PAGE.read_text())
    for command in (f"{migration} true", "run --rm db true"):
        compose(program, second, "store", text, *command.split())
    compose(program, first, "store", text, "up", "--detach", "--force-recreate", "files")
    assert_healthy(first.host, second.host)
    for engine in joined:
        compose(program, engine, "store", text, "down", "--volumes")
    wait_until(lambda: claims_of("store", second) == 1, what="only the directory is left")


PRIORITY = f"""
services:
  client:
    image: {IMAGE}
    command: sleep 1000
    stop_signal: SIGKILL
    networks:
      back: {{interface_name: back}}
      vpn: {{interface_name: vpn7, gw_priority: 100}}
networks:
  back: {{driver: tulle}}
  vpn: {{driver: tulle}}
"""


def test_gw_priority_chooses_the_egress_gateway(program: str, joined: list[Engine]) -> None:
    """Only the second host reaches the site. Docker connects the networks in a random order."""
    first, second = joined
    site = second.host.lab.container("site")
    second.host.ip(
        f"link add site type veth peer name eth0 netns {site.name}",
        "address add 192.168.8.1/24 dev site",
        "link set site up",
    )
    site.ip("address add 192.168.8.7/24 dev eth0", "link set eth0 up")
    compose(program, first, "egress", PRIORITY, "up", "--detach")
    first.host.tulle("gateway", "add", "192.168.8.0/24", second.host.short, "--network", "egress_vpn")
    for _ in range(4):
        assert first.inside("egress-client-1", "ls", "/sys/class/net").split() == ["back", "lo", "vpn7"]
        assert " dev vpn7 " in first.inside("egress-client-1", "ip", "route", "get", "192.168.8.7")
        wait_until(lambda: first.inside("egress-client-1", "ping", "-c1", "-W1", "192.168.8.7"))
        first.docker("restart", "egress-client-1")
    with pytest.raises(CommandFailed, match="cannot be the name of an interface"):
        compose(program, first, "egress", PRIORITY.replace("vpn7", "v" * 16), "up", "--detach")
