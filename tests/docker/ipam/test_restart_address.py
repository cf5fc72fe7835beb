"""A container that starts again, or its update, gets its address back, and no other container inherits it."""

from ipaddress import IPv4Address

import msgspec
import pytest

from lab import wait_until
from lab.engines import Engine
from tulle.runtimes.docker.client import Info
from tulle.runtimes.docker.plugin.addresses.mounted_containers import mounted_containers


def address(engine: Engine, container: str, network: str) -> str:
    return str(engine.inspect(container)["NetworkSettings"]["Networks"][network]["IPAddress"])


@pytest.mark.parametrize("network", ["tulle", "shop"])
def test_only_the_same_container_gets_the_address(joined: list[Engine], network: str) -> None:
    first, second = joined
    if network != "tulle":
        first.docker("network", "create", "-d", "tulle", network)
        second.wait_network(network)
    second.run("guest")
    second.run("web", options=["--network", network])
    before = address(second, "web", network)
    second.docker("stop", "web")
    second.run("other", options=["--network", network])
    second.docker("network", "connect", network, "guest")
    assert before not in {address(second, name, network) for name in ("other", "guest")}
    second.docker("start", "web")
    assert address(second, "web", network) == before
    second.docker("restart", "web")
    assert address(second, "web", network) == before
    second.inside("other", "ping", "-c", "1", "-w", "20", before)
    for change in "disconnect", "connect":
        second.docker("network", change, network, "web")
    assert address(second, "web", network) != before, "that is how a container gets rid of an address"

    names = "web", "other", "guest"
    former = {address(second, name, network): name for name in names}
    for restart in [second.start_docker("restart", name) for name in names]:
        restart.communicate(timeout=120)
        assert restart.returncode == 0
    assert all(former.get(address(second, name, network), name) == name for name in names)
    second.docker("rm", "--force", *names)


def test_only_running_containers_are_mounted(joined: list[Engine]) -> None:
    """Otherwise each start of a recreate would inspect the rest of its project."""
    engine = joined[0]
    data_root = {"DockerRootDir": str(engine.host.private("/var/lib/docker"))}
    info = msgspec.convert(engine.api("GET", "/info")[1] | data_root, Info)
    engine.docker("create", "--name", "created", engine.image, "true")
    engine.docker("run", "--name", "exited", "--network", "none", engine.image, "true")
    engine.run("running", options=["--network", "none"])
    running = set(engine.docker("ps", "--quiet", "--no-trunc").stdout.split())
    is_supported = info.has_containerd_images or info.driver == "overlay2"
    wait_until(lambda: mounted_containers(info) == (running if is_supported else set()))
    engine.docker("rm", "--force", "created", "exited", "running")


def test_a_container_that_starts_with_its_engine_keeps_the_address(joined: list[Engine]) -> None:
    """Only a single one does on a bridge. Several start concurrently, and swap their addresses."""
    first, second = joined
    first.docker("network", "create", "-d", "tulle", "boot")
    second.wait_network("boot")
    second.run("once", options=["--network", "boot"])
    second.run("db", options=["--network", "boot", "--restart", "always"])
    before = address(second, "db", "boot")
    wait_until(lambda: first.host.knows("db.boot"), what="it has its name")
    second.stop()
    second.host.stop()
    second.host.relaunch()
    second.start()
    assert wait_until(lambda: address(second, "db", "boot")) == before
    second.docker("rm", "--force", "once", "db")


def test_an_update_on_the_shared_network_is_reached_at_the_first_attempt(joined: list[Engine]) -> None:
    """There, the new container has another MAC address than the client's neighbour cache."""
    first, second = joined
    first.run("client", options=["--network", "tulle"])

    def update(*ports: str) -> str:
        second.docker("rm", "--force", "api", check=False)
        second.run("api", options=["--network", "tulle", "--label", f"tulle.publish={','.join(ports)}"])
        found = address(second, "api", "tulle")
        wait_until(lambda: second.host.knows("api") == {IPv4Address(found)}, what="it has its name")
        return found

    before = update("8080")
    first.inside("client", "ping", "-c", "1", "-w", "20", before)
    assert update("8080", "8081") == before
    first.inside("client", "ping", "-c", "1", "-W", "4", before)
    assert update("8081") != before, "other hosts may still forward port 8080 to that address"
    second.docker("rm", "--force", "api")
