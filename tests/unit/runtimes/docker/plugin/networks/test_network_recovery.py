"""A network without a record is refused and reported, until the engine or the cluster tells what it is."""

from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from runtimes.docker.plugin.networks.sync_lab import (
    PROJECT,
    FakeEngine,
    Here,
    let_time_pass,
    new_engine,
    start_daemon,
    subnets,
)
from testlib.problem_codes import provoked, provoked_alone
from testlib.stand_ins import UNUSED
from tulle.errors import UserError
from tulle.networks.network import SHARED, Network
from tulle.problems import Code
from tulle.runtimes.docker.plugin.networks.network_problems import shared_projects, stray_containers
from tulle.runtimes.docker.plugin.networks.network_records import NetworkRecord, Scope
from tulle.runtimes.docker.plugin.networks.network_sync import SharedOnly

from ..conftest import Docker

CLOSED = {"tulle.closed": "true"}
SHOP = Network(name="shop", subnet="172.18.0.0/16", engine="the former peer ID", options=CLOSED)


@pytest.fixture
def engine() -> FakeEngine:
    return new_engine()


def ipam(driver: str, subnet: str) -> dict[str, Any]:
    return {"Driver": driver, "Config": [{"Subnet": subnet}]}


async def lose_state(engine: FakeEngine) -> Here:
    engine.store.kept.clear()
    await start_daemon(engine, here := Here()).synchronize()
    return here


async def assert_unknown(engine: FakeEngine, ident: str) -> None:
    with pytest.raises(UserError, match="does not know the network") as refusal:
        await engine.ours.of(engine.known.get(ident))
    assert refusal.value.status == 503
    assert "its record was lost" in provoked(Code.DOCKER_NETWORK_REFUSED, engine.problems())
    assert ident not in engine.store.kept


async def test_a_reconnection_drops_only_networks_that_docker_had_listed(engine: FakeEngine) -> None:
    engine.make("old", "172.19.0.0/16")
    await engine.synchronize()
    being_created = engine.make("shop", SHOP.subnet)
    engine.there.clear()
    engine.reconciler.engine_reconnected()
    await engine.synchronize()
    assert engine.known.get(being_created).scope is Scope.UNPUBLISHED
    assert [record.own_ipam for record in engine.known.all()] == [False, True]


@pytest.mark.parametrize(
    ("driver", "subnet"),
    [
        ("default", SHOP.subnet),
        ("default", "172.19.0.0/16"),
        ("tulle", SHOP.subnet),
        ("tulle", "10.9.0.0/24"),
    ],
)
async def test_the_cluster_tells_what_a_network_is(engine: FakeEngine, driver: str, subnet: str) -> None:
    """An outdated Compose definition must not replace the cluster's stricter definition."""
    ident = engine.make("shop", subnet, IPAM=ipam(driver, subnet), Labels=PROJECT)
    here = await lose_state(engine)
    await assert_unknown(engine, ident)
    here.create(SHOP)
    await engine.synchronize()
    assert (subnets(engine), here.all(), engine.problems()) == ({"shop": SHOP.subnet}, [SHOP], [])
    assert await engine.ours.of(*engine.known.all()) == SHOP


@pytest.mark.parametrize("settings", [{"Options": CLOSED}, {"Internal": True}])
async def test_a_less_strict_namesake_is_another_network(
    engine: FakeEngine, settings: dict[str, Any]
) -> None:
    ident = engine.make("shop", SHOP.subnet, **settings)
    (await lose_state(engine)).create(Network(name="shop", subnet=SHOP.subnet))
    await engine.synchronize()
    await assert_unknown(engine, ident)


@pytest.mark.parametrize(
    ("driver", "subnet", "is_cut_off", "scope"),
    [
        ("default", SHOP.subnet, False, Scope.ISOLATED),
        ("default", SHOP.subnet, True, Scope.UNKNOWN),
        ("tulle", SHOP.subnet, False, Scope.UNKNOWN),
        ("tulle", "10.40.0.0/24", False, Scope.SHARED),
        ("tulle", "10.40.0.0/24", True, Scope.UNKNOWN),
    ],
)
async def test_a_network_that_no_host_reports(
    engine: FakeEngine,
    driver: str,
    subnet: str,
    is_cut_off: bool,
    scope: Scope,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ident = engine.make("shop", subnet, IPAM=ipam(driver, subnet), Labels=PROJECT)
    here = await lose_state(engine)
    here.is_cut_off.return_value, here.creation_lock.is_held.return_value = is_cut_off, False
    await assert_unknown(engine, ident)
    let_time_pass(monkeypatch)
    await engine.synchronize()
    assert (engine.known.get(ident).scope, subnets(engine)) == (scope, {"shop": subnet})
    assert bool(engine.problems()) == (scope is Scope.UNKNOWN)


async def test_the_default_network_needs_no_other_host(engine: FakeEngine) -> None:
    ident = engine.make("tulle", "10.32.0.0/12", IPAM=ipam("tulle", "10.32.0.0/12"))
    await lose_state(engine)
    assert await engine.ours.of(engine.known.get(ident)) == SHARED


@pytest.mark.parametrize("is_in_cluster", [False, True])
async def test_a_network_that_version_0_12_took_for_shared_is_repaired(
    engine: FakeEngine, is_in_cluster: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    ident = engine.make("shop", SHOP.subnet, Options=CLOSED)
    engine.known.add(msgspec.structs.replace(engine.known.get(ident), isolated=None))
    if is_in_cluster:
        engine.ours.networks.create(SHOP)
        await engine.synchronize()
        assert "shop.tulle" in subnets(engine)
    await start_daemon(engine, engine.ours.networks).synchronize()
    let_time_pass(monkeypatch)
    await engine.synchronize()
    (record,) = engine.known.all()
    assert (await engine.ours.of(record)).closed
    assert (list(subnets(engine)), engine.problems()) == (["shop"], [])
    running = [SimpleNamespace(docker_network_id=record.ident, network=SHARED)]
    problems = stray_containers(engine.reconciler.listed, engine.known, running)
    assert "may lack its isolation" in provoked_alone(Code.NETWORK_SPLIT, problems)


async def test_a_part_that_is_older_than_isolated_networks_stays_shared(engine: FakeEngine) -> None:
    ident = engine.make("old", "10.40.0.0/24")
    engine.known.add(NetworkRecord(ident, "10.40.0.0/24", own_ipam=False))
    await start_daemon(engine, Here()).synchronize()
    assert await engine.ours.of(engine.known.get(ident)) == SHARED


async def test_an_interrupted_copy_does_not_become_shared(engine: FakeEngine) -> None:
    with pytest.raises(UserError, match="was interrupted"):
        await engine.ours.admit(NetworkRecord("copy", SHOP.subnet))


async def test_an_isolated_network_does_not_become_shared_without_ipam() -> None:
    with pytest.raises(UserError, match="need address allocation"):
        await SharedOnly(UNUSED).of(NetworkRecord("shop", SHOP.subnet, isolated=SHOP.id))


async def test_a_running_container_has_egress_again_with_the_record(docker: Docker) -> None:
    await docker.network("n1")
    await docker.endpoint("n1", "a1" * 32, "10.32.0.5/16", "/var/run/docker/netns/0123456789ab")
    record = docker.networks.get("n1")
    docker.networks.remove("n1")
    await docker.driver.start()
    assert not docker.at("a1" * 32).has_egress
    docker.networks.add(record)
    await docker.driver.apply_recovered_records()
    assert docker.at("a1" * 32).has_egress


async def test_a_compose_network_on_the_shared_network_is_noted(engine: FakeEngine) -> None:
    engine.make("blog", "10.40.0.0/24", IPAM=ipam("tulle", "10.40.0.0/24"), Labels=PROJECT)
    engine.make("part", "10.41.0.0/24", IPAM=ipam("tulle", "10.41.0.0/24"))
    engine.make("shop", SHOP.subnet, Labels=PROJECT)
    await engine.synchronize()
    problems = shared_projects(engine.reconciler.listed, engine.known)
    assert "blog is not isolated" in provoked_alone(Code.NETWORK_NOT_ISOLATED, problems)


@pytest.mark.parametrize("is_lost", [False, True])
async def test_a_part_is_no_copy_of_a_namesake_with_its_subnet(engine: FakeEngine, is_lost: bool) -> None:
    """On another host, a user has repeated the command without ``--ipam-driver``."""
    ident = engine.make("part", "10.40.0.0/24", IPAM=ipam("tulle", "10.40.0.0/24"))
    here = await lose_state(engine) if is_lost else engine.ours.networks
    here.create(Network(name="part", subnet="10.40.0.0/24").with_ipv6_default(False))
    engine.reconciler.status.retry_now()
    await engine.synchronize()
    assert await engine.ours.of(engine.known.get(ident)) == SHARED


async def test_a_single_host_recovers_the_network_of_its_running_containers(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their MAC addresses have a number that is derived from the network's ID."""
    original = await engine.ours.publish(engine.make("shop", SHOP.subnet))
    here = await lose_state(engine)
    here.creation_lock.is_held.return_value, here.creation_lock.others.return_value = False, []
    let_time_pass(monkeypatch)
    await engine.synchronize()
    assert here.all() == [original]


async def test_a_lost_network_is_dropped_even_if_a_pass_precedes_the_reconnection(engine: FakeEngine) -> None:
    ident = engine.make("part", "10.40.0.0/24", IPAM=ipam("tulle", "10.40.0.0/24"))
    await engine.synchronize()
    engine.there.clear()
    await engine.synchronize()
    engine.reconciler.engine_reconnected()
    await engine.synchronize()
    assert engine.known.find(ident) is None
