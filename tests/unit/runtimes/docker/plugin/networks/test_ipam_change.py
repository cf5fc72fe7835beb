"""The engine that has created a network gets a copy with tulle's IPAM driver, and nothing else changes."""

import asyncio
from typing import Any, cast

import msgspec
import pytest

from runtimes.docker.plugin.networks.sync_lab import PROJECT, FakeEngine, Here, new_engine, use_elsewhere
from testlib.problem_codes import provoked_alone
from tulle.networks.host_advertisements import uses_network
from tulle.problems import Code
from tulle.runtimes.docker.plugin.networks import isolated_network_sync
from tulle.runtimes.docker.plugin.networks.copy_settings import creation_request, definition_of_copy
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork

SUBNET = "172.18.0.0/16"


@pytest.fixture
def engine(monkeypatch: pytest.MonkeyPatch) -> FakeEngine:
    monkeypatch.setattr(isolated_network_sync, "FIRST_CONTAINER_TIMEOUT", 0)
    return new_engine()


def ipam_drivers(engine: FakeEngine) -> list[str]:
    return [network["IPAM"]["Driver"] for network in engine.there.values()]


def ipam(**config: str) -> dict[str, Any]:
    return {"Driver": "default", "Config": [{"Subnet": SUBNET, **config}], "Options": {}}


@pytest.mark.parametrize(
    ("settings", "driver"),
    [
        ({}, "tulle"),
        ({"Labels": PROJECT, "IPAM": ipam() | {"Options": None}}, "tulle"),
        ({"IPAM": ipam() | {"Options": None}}, "default"),
        ({"IPAM": ipam(IPRange="172.18.1.0/26")}, "tulle"),
        ({"IPAM": ipam(IPRange="172.18.1.0/27")}, "default"),
    ],
)
async def test_a_new_network_keeps_its_subnet_and_its_creator(
    engine: FakeEngine, settings: dict[str, Any], driver: str
) -> None:
    await engine.ours.follow_creation(engine.make("shop", SUBNET, **settings), lambda: None)
    assert ipam_drivers(engine) == [driver]
    (network,) = engine.ours.networks.all()
    assert (network.subnet, network.engine) == (SUBNET, Here.own_name)


async def test_a_new_network_stays_until_its_first_container(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``docker network connect`` may follow, which cannot be delayed."""
    monkeypatch.setattr(isolated_network_sync, "FIRST_CONTAINER_TIMEOUT", 0.1)
    ident, resumed = engine.make("shop", SUBNET), asyncio.Event()
    creation = asyncio.create_task(engine.ours.follow_creation(ident, resumed.set))
    await resumed.wait()
    assert ipam_drivers(engine) == ["default"]
    engine.known.joined.add(ident)
    await creation
    assert ipam_drivers(engine) == ["default"]


async def test_nothing_lists_containers_while_a_new_network_waits(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(isolated_network_sync, "FIRST_CONTAINER_TIMEOUT", 0.1)
    for name, wait in (("shop", engine.synchronize), ("blog", engine.ours.wait_for_new_networks)):
        ident, resumed = engine.make(name, f"172.{18 + len(engine.there)}.0.0/16"), asyncio.Event()
        creation = asyncio.create_task(engine.ours.follow_creation(ident, resumed.set))
        await resumed.wait()
        await wait()
        assert set(ipam_drivers(engine)) == {"tulle"}
        await creation


async def test_a_new_network_that_a_user_is_removing_is_not_replaced(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second removal would wait for the user's, whose list of containers waits for the replacement."""
    monkeypatch.setattr(isolated_network_sync, "FIRST_CONTAINER_TIMEOUT", 0.1)
    ident, resumed = engine.make("shop", SUBNET), asyncio.Event()
    creation = asyncio.create_task(engine.ours.follow_creation(ident, resumed.set))
    await resumed.wait()
    await engine.ours.removed(engine.known.get(ident))
    await creation
    assert ipam_drivers(engine) == ["default"]


async def test_a_stopping_daemon_replaces_no_network(engine: FakeEngine) -> None:
    await engine.ours.stop()
    await engine.ours.follow_creation(engine.make("shop", SUBNET), lambda: None)
    assert ipam_drivers(engine) == ["default"]


async def test_an_existing_network_changes_when_none_of_its_containers_runs(engine: FakeEngine) -> None:
    here, ident = cast(Here, engine.ours.networks), engine.make("shop", SUBNET)
    network = await engine.ours.publish(ident)
    here.in_use = {network.id}
    await engine.synchronize()
    assert ipam_drivers(engine) == ["default"]
    here.in_use, engine.stopped, engine.network_mode = set(), [ident], ident
    await engine.synchronize()
    assert ipam_drivers(engine) == ["default"], "a container needs its ID"
    engine.network_mode = "shop"
    await engine.synchronize()
    assert (ipam_drivers(engine), here.all()) == (["tulle"], [network])


@pytest.mark.parametrize(("by_api", "remedy"), [(False, "for 10 seconds"), (True, "fixed addresses")])
async def test_dockers_allocator_is_reported_if_other_hosts_have_containers(
    engine: FakeEngine, by_api: bool, remedy: str
) -> None:
    here, make = cast(Here, engine.ours.networks), engine.make_by_api if by_api else engine.make
    network = await engine.ours.publish(make("shop", SUBNET))
    here.in_use = {network.id}
    here.channel.advertise("web", network, [uses_network(network)])
    await engine.synchronize()
    assert engine.problems() == []
    use_elsewhere(engine, network)
    assert remedy in provoked_alone(Code.ADDRESSES_UNSTABLE, engine.problems())


@pytest.mark.parametrize("gateway", ["172.18.0.1", "172.18.0.254"])
async def test_a_copy_tells_the_definition_of_its_network(engine: FakeEngine, gateway: str) -> None:
    ident = engine.make("shop", SUBNET, IPAM=ipam(Gateway=gateway), Labels=PROJECT, Attachable=True)
    if gateway != "172.18.0.1":
        engine.known.add(msgspec.structs.replace(engine.known.get(ident), gateway=gateway))
    network = await engine.ours.publish(ident)
    copy = msgspec.convert({"Id": "copy", **creation_request(network, "shop", "tulle", True)}, ListedNetwork)
    assert definition_of_copy(copy, copy.as_network("tulle", 1376, True), Here.own_name).id == network.id
