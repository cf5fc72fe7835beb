"""A network keeps its isolation and its policy if records are lost, or if Docker or tulle is starting."""

import sqlite3
from collections.abc import Generator
from contextlib import closing

import pytest
from plugin_containers import address

from lab import Lab, wait_until
from lab.address_space import wait_for_address_space
from lab.engines import Engine, joined_engines

CREATE = "network", "create", "-d", "tulle", "-o", "tulle.closed=true"
SERVER = "httpd", "-f", "-h", "/etc"


@pytest.fixture(scope="module")
def shop() -> Generator[list[Engine]]:
    """On the first host, ``db`` allows only ``web``, and ``vault`` has the network's default deny."""
    with Lab() as lab:
        one, two = joined = joined_engines(lab, 2)
        wait_for_address_space(lab.hosts)
        one.docker(*CREATE, "shop")
        two.wait_network("shop")
        options = "--network", "shop", "--restart", "always"
        one.run("db", *SERVER, options=[*options, "--label", "tulle.allow=web"])
        one.run("vault", *SERVER, options=options)
        for name, network in (("web", "shop"), ("guest", "shop"), ("outsider", "tulle")):
            two.run(name, options=["--network", network])
        yield joined


def assert_protected(one: Engine, two: Engine, after: str) -> None:
    def connects(client: str, server: object) -> bool:
        return bool(two.inside(client, "sh", "-c", f"echo GET / | nc -w 1 {server} 80", check=False))

    wait_until(lambda: connects("web", "db") and one.pid("vault"), 90, f"web reaches db after {after}")
    for client, server in (("guest", "db"), ("outsider", "db"), ("web", "vault")):
        assert not connects(client, address(one, server, "shop")), f"{client} reaches {server} after {after}"
    assert one.api("GET", "/networks/shop.tulle")[0] == 404


def query(engine: Engine, statement: str, *values: str) -> list[str]:
    with closing(sqlite3.connect(engine.host.state / "tulle.db")) as database, database:
        return [row[0] for row in database.execute(statement, values)]


@pytest.mark.gate
@pytest.mark.parametrize("starting", ["docker", "tulle"])
def test_a_network_that_is_created_during_a_start_is_isolated(shop: list[Engine], starting: str) -> None:
    """A silent host delays the creation, so that tulle lists Docker's networks meanwhile."""
    one, two = shop
    name = f"early-{starting}"
    (one if starting == "docker" else one.host).stop()
    two.host.freeze()
    try:
        one.begin_start() if starting == "docker" else one.host.begin_launch()
        wait_until(lambda: one.docker(*CREATE, name), 90, "the creation is accepted")
    finally:
        two.host.thaw()
    two.wait_network(name)
    assert two.host.json("network", "inspect", name)["closed"]
    assert_protected(one, two, f"a start of {starting}")


@pytest.mark.parametrize("pattern", ["docker-network", pytest.param("%", marks=pytest.mark.long)])
def test_the_loss_of_each_kind_of_record(shop: list[Engine], pattern: str) -> None:
    one, two = shop
    one.host.stop()
    kinds = query(one, "SELECT DISTINCT kind FROM records WHERE kind LIKE ?", pattern)
    assert "docker-network" in kinds
    one.host.relaunch()
    for kind in kinds:
        one.host.kill()
        query(one, "DELETE FROM records WHERE kind = ?", kind)
        one.host.relaunch()
        assert_protected(one, two, f"the loss of {kind}")
        wait_until(lambda: one.docker("restart", "db", "vault"), 90, f"containers start without {kind}")
        assert_protected(one, two, f"a restart without {kind}")


def test_containers_return_to_their_network_after_a_boot_with_an_empty_database(shop: list[Engine]) -> None:
    one, two = shop
    one.stop()
    one.host.reboot()
    for file in one.host.state.glob("tulle.db*"):
        file.write_bytes(b"")
    one.host.relaunch()
    one.start()
    assert_protected(one, two, "the boot")


def test_running_containers_of_a_single_host_meet_new_ones_after_a_deleted_database(lab: Lab) -> None:
    (engine,) = joined_engines(lab, 1)
    engine.docker(*CREATE, "shop")
    engine.run("db", *SERVER, options=["--network", "shop", "--label", "tulle.allow=web"])
    engine.run("vault", *SERVER, options=["--network", "shop"])
    before = address(engine, "db", "shop")
    engine.host.kill()
    for file in engine.host.state.glob("tulle.db*"):
        file.unlink()
    engine.host.relaunch()
    wait_until(lambda: engine.host.json("network", "ls")["networks"], 120, "the network is recovered")
    for name, network in (("web", "shop"), ("guest", "shop"), ("outsider", "tulle")):
        engine.run(name, options=["--network", network])
    assert_protected(engine, engine, "the recovery")
    assert address(engine, "db", "shop") == before
    wait_until(lambda: "was lost" not in engine.host.view("status"))
    engine.host.kill()
    engine.host.relaunch()
    assert_protected(engine, engine, "a restart of the daemon")
