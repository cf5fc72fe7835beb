"""An updated service keeps its address on every host, and no other container inherits anything with it."""

from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from compose_executable import TEMPORARY, executable
from updated_project import COMMON, Project, server

from lab import Lab, Mode, wait_until
from lab.engine_image import HOST_LIBRARIES
from lab.engines import Engine, joined_engines
from testlib.problem_codes import provoked
from tulle.problems import Code

pytestmark = pytest.mark.mode(Mode.KERNEL_PATH)  # traffic must flow while a daemon is down


@pytest.fixture(scope="module")
def joined() -> Generator[list[Engine]]:
    with Lab() as lab:
        yield joined_engines(lab, 3)


@pytest.fixture(scope="module")
def program() -> str:
    return executable("docker-compose")


def nginx(backends: list[str]) -> dict[str, object]:
    """It resolves each name once, when it starts."""
    locations = "".join(f"location /{name}/ {{ proxy_pass http://{name}/; }}" for name in backends)
    http = f"access_log off; {TEMPORARY} server {{ listen 80; {locations} }}"
    config = f"daemon off; user root; pid /tmp/pid; events {{}} http {{ {http} }}"
    waiting = "".join(f"until ping -c1 {name}; do sleep 0.2; done;" for name in backends)
    script = f'echo "$$0" >/tmp/conf; {waiting} exec /nginx -e stderr -c /tmp/conf'
    volumes = [*HOST_LIBRARIES, f"{executable('unpack-nginx')}:/nginx:ro"]
    return {**COMMON, "command": ["sh", "-c", script, config], "volumes": volumes}


def test_only_the_same_service_inherits_an_address(program: str, joined: list[Engine]) -> None:
    """The database's host has no daemon, so it goes on allowing the address that ``web`` had."""
    first, second, _ = joined
    database = server("data", labels={"tulle.allow": "web:80"})
    shop = Project(program, "safe", {"db": database, "web": server(1), "guest": server(1)})
    shop.compose(first, "up", "--detach", "db")
    second.wait_network(shop.network)
    shop.compose(second, "up", "--detach", "web")
    former = shop.address(second, "web")
    fetch = "timeout", "2", "wget", "-qO-", shop.address(first, "db")
    wait_until(lambda: second.inside("safe-web-1", *fetch) == "data", what="web is allowed")
    first.host.kill()
    try:
        second.docker("commit", "safe-web-1", "with-labels")
        shop.compose(second, "rm", "--stop", "--force", "web")
        shop.compose(second, "up", "--detach", "guest")
        shop.compose(second, "create", "web")
        shop.compose(second, "run", "--detach", "--name", "one-off", "web")
        second.docker("run", "--detach", "--name", "copy", "--network", shop.network, "with-labels")
        second.run("web", options=["--network", shop.network])
        for other in ("safe-guest-1", "one-off", "copy", "web"):
            assert second.inspect(other)["NetworkSettings"]["Networks"][shop.network]["IPAddress"] != former
        assert second.inside("safe-guest-1", *fetch, check=False) == ""
        second.docker("rm", "--force", "copy")  # Compose would take it for a replica
        shop.compose(second, "up", "--detach", "web")
        assert shop.address(second, "web") == former
        wait_until(lambda: second.inside("safe-web-1", *fetch) == "data", what="the new web is allowed")
    finally:
        first.host.relaunch()
        first.host.lab.wait_connected([engine.host for engine in joined])


def test_an_address_from_docker_brings_no_rights_of_its_former_holder(joined: list[Engine]) -> None:
    """A network that keeps its ID also keeps Docker's allocator, which gives the lowest address to anyone."""
    first, second, third = joined
    first.docker("network", "create", "-d", "tulle", "-o", "com.docker.network.tulle.keep-id=true", "vault")

    def serve(engine: Engine, name: str, *labels: str) -> str:
        engine.wait_network("vault")
        options = ["--network", "vault", *(f"--label={label}" for label in labels)]
        engine.run(name, "sh", "-c", f"echo {name} >/tmp/index.html; exec httpd -f -h /tmp", options=options)
        return str(engine.inspect(name)["NetworkSettings"]["Networks"]["vault"]["IPAddress"])

    def fetch(client: str, address: str) -> str:
        return first.inside(client, "timeout", "2", "wget", "-qO-", address, check=False)

    def through_port() -> str:
        command = "busybox", "timeout", "2", "busybox", "wget", "-qO-", f"{second.host.address}:8088"
        return third.host.run(*command, check=False).stdout.strip()

    former = serve(first, "app", "tulle.publish=8088:80")
    database, cache = serve(second, "db", "tulle.allow=app:80"), serve(second, "cache")
    elsewhere = serve(third, "mail")
    wait_until(lambda: fetch("app", database) == "db" and through_port() == "app", what="app is in use")
    second.host.kill()
    try:
        first.docker("rm", "--force", "app")
        assert serve(first, "app", "tulle.publish=8088:80") == former
        wait_until(lambda: fetch("app", database) == "db", what="the successor keeps its rights")
        first.docker("rm", "--force", "app")
        assert serve(first, "guest") == former
        wait_until(lambda: fetch("guest", elsewhere) == "mail", what="other hosts are reachable")
        assert (fetch("guest", database), through_port()) == ("", "")
        problem = wait_until(lambda: provoked(Code.CONTAINER_QUARANTINED, first.host.report()))
        assert problem.startswith("guest has the address of a former container")
        first.host.stop()
        first.host.relaunch()
        first.docker("restart", "-t", "0", "guest")
        wait_until(lambda: fetch("guest", elsewhere) == "mail", what="other hosts are still reachable")
        assert fetch("guest", database) == ""
    finally:
        second.host.relaunch()
        first.host.lab.wait_connected([engine.host for engine in joined])
    wait_until(lambda: fetch("guest", cache) == "cache", 60, "the quarantine has ended")
    assert fetch("guest", database) == ""
    assert "quarantined" not in first.host.tulle("status")


def test_nginx_survives_ten_updates_on_each_host(program: str, joined: list[Engine]) -> None:
    backends = dict(zip(("one", "two", "three"), joined, strict=True))
    shop = Project(program, "shop", {name: server(0) for name in backends} | {"proxy": nginx(list(backends))})
    front = joined[1]
    for name, engine in backends.items():
        shop.compose(engine, "up", "--detach", name)
        for other in joined:
            other.wait_network(shop.network)
    shop.compose(front, "up", "--detach", "proxy")

    def through_proxy(name: str) -> str:
        return front.inside("shop-proxy-1", "/bin/busybox", "wget", "-qO-", f"127.0.0.1/{name}/")

    def update(version: int, name: str) -> None:
        """The first request succeeds, once the server listens."""
        shop.compose(backends[name], "up", "--detach", name)
        listens = "until netstat -ltn | grep -q :80; do sleep 0.05; done"
        backends[name].inside(f"shop-{name}-1", "sh", "-c", listens)
        assert through_proxy(name) == str(version)

    for name in backends:
        wait_until(partial(through_proxy, name), 60, "nginx has started")
    for version in range(1, 11):
        if version == 6:
            joined[2].host.stop()
            joined[2].host.relaunch()
            front.host.lab.wait_connected([engine.host for engine in joined])
        shop.services |= dict.fromkeys(backends, server(version))
        with ThreadPoolExecutor() as hosts:
            list(hosts.map(partial(update, version), backends))


def test_replicas_keep_their_addresses_when_they_start_together(program: str, joined: list[Engine]) -> None:
    """Before Docker 29, a slow inspection of any running container keeps replicas from being identified."""
    first, second, _ = joined
    if leftovers := second.docker("ps", "--quiet").stdout.split():
        second.docker("rm", "--force", *leftovers)
    blog = Project(program, "blog", {"db": server(1), "web": server(1, scale=2, hostname="www")})
    blog.compose(first, "up", "--detach", "db")
    second.wait_network(blog.network)
    blog.compose(second, "up", "--detach", "web")
    before = {blog.known_address(second, "web", replica) for replica in (1, 2)}
    for command in (["restart"], ["up", "--detach", "--force-recreate"]):
        blog.compose(second, *command, "web")
        assert {blog.address(second, "web", replica) for replica in (1, 2)} == before

    blog.compose(second, "rm", "--stop", "--force", "web")
    second.host.stop()
    second.host.relaunch()
    blog.compose(second, "up", "--detach", "web")
    assert {blog.address(second, "web", replica) for replica in (1, 2)} == before


def test_ordered_services_keep_their_addresses(program: str, joined: list[Engine]) -> None:
    """``docker compose restart`` follows only the dependencies that have ``restart: true``."""
    first, second, _ = joined
    after_db = {"db": {"condition": "service_started", "restart": True}}
    wiki = Project(
        program, "wiki", {"cache": server(1), "db": server(1), "api": server(1, depends_on=after_db)}
    )
    wiki.compose(first, "up", "--detach", "cache")
    second.wait_network(wiki.network)
    wiki.compose(second, "up", "--detach", "db", "api")
    before = [wiki.known_address(second, service) for service in ("db", "api")]
    for command in (["restart"], ["up", "--detach", "--force-recreate"]):
        wiki.compose(second, *command, "db", "api")
        assert [wiki.address(second, service) for service in ("db", "api")] == before
