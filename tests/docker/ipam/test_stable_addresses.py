"""No other service gets a service's previous address, even on the host that has created the network."""

from collections.abc import Iterable
from ipaddress import IPv4Address

import pytest
from plugin_containers import address, ipam_driver, start

from lab import wait_until
from lab.engines import IMAGE, Engine

CREATE = "network", "create", "-d", "tulle"
SERVICES = "web", "admin", "mail"


@pytest.fixture(autouse=True)
def no_containers(joined: list[Engine]) -> None:
    for engine in joined:
        for container in engine.api("GET", "/containers/json?all=1")[1]:
            engine.api("DELETE", f"/containers/{container['Id']}?force=1")


def serve(engine: Engine, name: str, network: str, *options: str) -> IPv4Address:
    found = start(engine, name, *options, network=network)
    wait_until(lambda: engine.host.knows(f"{name}.{network}"), what=f"the daemon has seen {name}")
    return found


def addresses(engine: Engine, names: Iterable[str], network: str) -> dict[str, IPv4Address]:
    return {name: address(engine, name, network) for name in names}


def test_services_that_start_in_another_order_do_not_swap_addresses(joined: list[Engine]) -> None:
    first, _ = joined
    first.docker(*CREATE, "--subnet", "10.98.1.0/24", "shop")
    before = {name: serve(first, name, "shop", "--restart", "always") for name in SERVICES}
    assert list(map(str, before.values())) == ["10.98.1.2", "10.98.1.3", "10.98.1.4"], "as on a bridge"
    first.docker("stop", "--time", "0", *SERVICES)
    assert serve(first, "guest", "shop") not in before.values()
    for name in reversed(SERVICES):
        first.docker("start", name)
    assert addresses(first, SERVICES, "shop") == before

    first.kill()
    first.start()
    owners = {found: name for name, found in before.items()}
    after = wait_until(lambda: addresses(first, SERVICES, "shop"), 60)
    assert all(owners.get(found, name) == name for name, found in after.items())


def test_an_existing_network_gets_tulles_allocator_when_its_containers_stop(joined: list[Engine]) -> None:
    """A running container that is connected first leaves the network with Docker's allocator, as 0.16 did."""
    first, second = joined
    first.run("web", options=["--network", "tulle"])
    first.docker(*CREATE, "blog")
    first.docker("network", "connect", "blog", "web")
    serve(first, "admin", "blog")
    before = addresses(first, ("web", "admin"), "blog")
    second.wait_network("blog")
    serve(second, "proxy", "blog")
    wait_until(lambda: "stop all its containers" in first.host.view("status"))
    first.docker("stop", "--time", "0", *before)
    wait_until(lambda: ipam_driver(first, "blog") == "tulle")
    for name in ("admin", "web"):
        wait_until(lambda name=name: first.docker("start", name))
    assert addresses(first, before, "blog") == before
    assert "addresses-unstable" not in first.host.view("status")


def test_another_host_gets_a_reserved_address_only_if_nothing_else_is_free(joined: list[Engine]) -> None:
    first, second = joined
    first.host.tulle("network", "create", "--subnet", "10.98.2.0/28", "small")
    for engine in joined:
        engine.wait_network("small")
    stopped = {name: serve(first, name, "small") for name in SERVICES}
    first.docker("stop", "--time", "0", *SERVICES)
    for number in range(8):  # more than there are free addresses
        assert serve(second, "job", "small", "--hostname", f"job{number}") not in stopped.values()
        second.docker("rm", "--force", "job")
    first.docker("start", "web")
    assert address(first, "web", "small") == stopped["web"]

    taken, run = set(), ("run", "--detach", "--network", "small", IMAGE, "sleep", "infinity")
    while not taken & set(stopped.values()):
        taken.add(address(second, second.docker(*run).stdout.strip(), "small"))
    assert stopped["web"] not in taken


def test_a_crash_loop_does_not_take_the_address_of_a_stopped_service(joined: list[Engine]) -> None:
    """Docker's pause between restarts doubles, so ``test_reservations.py`` has the loop that wraps around."""
    first, second = joined
    first.docker(*CREATE, "--subnet", "10.98.3.0/24", "--label", "com.docker.compose.project=loop", "loop")
    stopped = serve(first, "db", "loop")
    second.wait_network("loop")
    elsewhere = serve(second, "cache", "loop")
    first.docker("stop", "--time", "0", "db")
    second.docker("stop", "--time", "0", "cache")
    crash = IMAGE, "sh", "-c", "hostname -i; exit 1"
    for engine in joined:
        engine.docker(
            "run", "--detach", "--name", "app", "--network", "loop", "--restart=on-failure:6", *crash
        )
    for engine in joined:
        wait_until(lambda engine=engine: len(engine.docker("logs", "app").stdout.splitlines()) == 7, 120)
        assert {str(stopped), str(elsewhere)}.isdisjoint(engine.docker("logs", "app").stdout.split())
    first.docker("start", "db")
    second.docker("start", "cache")
    assert (address(first, "db", "loop"), address(second, "cache", "loop")) == (stopped, elsewhere)
