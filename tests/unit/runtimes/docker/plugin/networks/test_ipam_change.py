"""The engine that has created a network gets a copy with tulle's IPAM driver, and nothing else changes."""

import asyncio
import os
import stat
from collections.abc import AsyncIterator
from ipaddress import IPv6Network
from pathlib import Path
from typing import Any, cast
from unittest.mock import patch

import msgspec
import pytest

from runtimes.docker.plugin.networks.sync_lab import (
    NOW,
    PROJECT,
    FakeEngine,
    Here,
    let_time_pass,
    new_engine,
    use_elsewhere,
)
from testlib.problem_codes import provoked_alone
from tulle.host.concurrency.waiting import wait_until
from tulle.networks.host_advertisements import uses_network
from tulle.networks.network import Network
from tulle.problems import Code
from tulle.runtimes.docker.client import EngineUnreachable
from tulle.runtimes.docker.plugin.networks import (
    compose_delay,
    engine_copies,
    isolated_network_sync,
    network_publisher,
)
from tulle.runtimes.docker.plugin.networks.copy_settings import creation_request, definition_of_copy
from tulle.runtimes.docker.plugin.networks.creation_delay import MAX_DELAY
from tulle.runtimes.docker.plugin.networks.engine_networks import ListedNetwork
from tulle.runtimes.docker.plugin.networks.requested_subnets import Requested

SUBNET = "172.18.0.0/16"
IMAGE = "image/overlay2/imagedb/content/sha256/0123"


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncIterator[FakeEngine]:
    """With one image, and its data root in ``tmp_path``."""
    (tmp_path / "containers").mkdir()
    (tmp_path / IMAGE).parent.mkdir(parents=True)
    (tmp_path / IMAGE).touch()
    made = new_engine()
    made.settings = {"DockerRootDir": str(tmp_path), "ServerVersion": "28.0.0"}
    yield made
    await made.ours.ipam_change.stop()


async def create(engine: FakeEngine, **settings: Any) -> str:
    ident = engine.make("shop", SUBNET, **settings)
    await engine.ours.follow_creation(ident, lambda: None)
    return ident


async def add_container(engine: FakeEngine, root: Path, network: str = "shop") -> Path:
    """Returns the file that its start writes."""
    directory = root / f"containers/c{len(engine.created)}"
    directory.mkdir()
    engine.created.append(network)
    await asyncio.sleep(0.01)
    return directory / "hostname"


async def start(hostname: Path) -> None:
    await asyncio.to_thread(hostname.write_text, "web")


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
    engine: FakeEngine, tmp_path: Path, settings: dict[str, Any], driver: str
) -> None:
    await create(engine, **settings)
    await start(await add_container(engine, tmp_path))
    assert ipam_drivers(engine) == [driver]
    (network,) = engine.ours.networks.all()
    assert (network.subnet, network.engine) == (SUBNET, Here.own_name)


async def test_a_new_network_stays_until_a_container_starts_on_it(engine: FakeEngine, tmp_path: Path) -> None:
    ident = await create(engine)
    use_elsewhere(engine, *engine.ours.networks.all())
    await start(await add_container(engine, tmp_path, "bridge"))
    containers = [await add_container(engine, tmp_path) for _ in range(2)]
    await engine.synchronize()
    assert list(engine.there) == [ident]
    assert ipam_drivers(engine) == ["default"]
    await asyncio.gather(*map(start, containers))
    assert ipam_drivers(engine) == ["tulle"]


@pytest.mark.parametrize("reason", ["mode", "second network", "other start", "old engine", "stopping"])
async def test_a_new_network_stays_if_a_container_could_miss_it(
    engine: FakeEngine, tmp_path: Path, reason: str
) -> None:
    if reason == "old engine":
        engine.settings |= {"ServerVersion": "27.5.1", "Driver": "btrfs"}
    ident = await create(engine)
    hostname = await add_container(engine, tmp_path)
    if reason == "mode":
        engine.network_mode = ident
    elif reason == "second network":
        await add_container(engine, tmp_path, ident[:3])
    elif reason == "other start":
        engine.created.append("shop")  # which nothing delays
    elif reason == "stopping":
        await engine.ours.ipam_change.stop()
    await start(hostname)
    assert ipam_drivers(engine) == ["default"]


@pytest.mark.parametrize(("is_mounted", "driver"), [(False, "tulle"), (True, "default")])
async def test_before_docker_28_the_second_mount_of_a_container_is_its_start(
    engine: FakeEngine, tmp_path: Path, is_mounted: bool, driver: str
) -> None:
    engine.settings |= {"ServerVersion": "27.5.1", "Driver": "overlay2"}
    await create(engine)
    lower, mount_id = tmp_path / "overlay2/ab/lower", tmp_path / "image/overlay2/layerdb/mounts/c0/mount-id"
    for path in (lower, mount_id):
        path.parent.mkdir(parents=True)
        path.write_text("ab")
    (tmp_path / "containers/c0").mkdir()
    await asyncio.sleep(0.01)
    await asyncio.to_thread(lower.read_text)
    engine.created.append("shop")
    assert await wait_until(lambda: engine.ours.ipam_change._starts.holds("c0"), 30, 0.01)
    if is_mounted:
        lower.with_name("merged").mkdir()
    await asyncio.to_thread(lower.read_text)
    assert ipam_drivers(engine) == [driver]


@pytest.fixture
def compose(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Compose's executable, which is also installed as a symbolic link."""
    executable, link = tmp_path / "docker-compose", tmp_path / "link"
    executable.touch()
    link.symlink_to(executable)
    monkeypatch.setattr(compose_delay, "EXECUTABLES", (tmp_path / "missing", executable, link))
    monkeypatch.setattr(compose_delay, "RETRY_DELAY", 0.01)
    return executable


@pytest.mark.parametrize(("version", "driver"), [("26.1.5", "tulle"), ("28.0.0", "default")])
async def test_before_docker_28_a_new_network_is_replaced_before_compose_reads_its_id(
    engine: FakeEngine, compose: Path, version: str, driver: str
) -> None:
    engine.settings["ServerVersion"] = version
    await create(engine)
    await asyncio.sleep(0.05)
    assert ipam_drivers(engine) == ["default"]
    await asyncio.to_thread(compose.read_text)
    assert ipam_drivers(engine) == [driver]


@pytest.mark.parametrize(("name", "driver"), [("docker-compose", "tulle"), ("link", "default")])
async def test_a_standalone_compose_is_delayed_with_any_engine(
    engine: FakeEngine, compose: Path, monkeypatch: pytest.MonkeyPatch, name: str, driver: str
) -> None:
    monkeypatch.setattr(compose_delay, "STANDALONE", compose.with_name(name))
    await create(engine)
    await asyncio.to_thread(compose.read_text)
    assert ipam_drivers(engine) == [driver]


async def test_a_network_whose_containers_had_its_id_is_replaced_after_compose_down(
    engine: FakeEngine, compose: Path
) -> None:
    engine.settings["ServerVersion"] = "26.1.5"
    ident = await create(engine)
    engine.stopped, engine.network_mode = [ident], ident
    with await asyncio.to_thread(compose.open):  # `down` runs
        engine.stopped = []
        await engine.synchronize()
        assert list(engine.there) == [ident]
    assert await wait_until(lambda: bool(engine.ours.ipam_change._compose._leases), 30, 0.01)
    await asyncio.to_thread(compose.read_text)
    assert ipam_drivers(engine) == ["tulle"]


async def test_another_networks_name_is_no_prefix_of_an_id(engine: FakeEngine, tmp_path: Path) -> None:
    ident = await create(engine)
    engine.there["bridge"] = {"Id": "bridge", "Name": ident[:2], "IPAM": {"Driver": "default"}}
    await add_container(engine, tmp_path, ident[:2])
    await start(await add_container(engine, tmp_path))
    assert ipam_drivers(engine) == ["default", "tulle"]


async def test_a_start_on_another_network_does_not_wait_for_a_pass(
    engine: FakeEngine, tmp_path: Path
) -> None:
    await create(engine)
    hostname = await add_container(engine, tmp_path, "bridge")
    async with engine.ours._synchronizing, asyncio.timeout(MAX_DELAY - 1):
        await start(hostname)


async def test_all_users_can_read_the_host_name(engine: FakeEngine, tmp_path: Path) -> None:
    await create(engine)
    umask = os.umask(0o077)
    try:
        hostname = await add_container(engine, tmp_path)
    finally:
        os.umask(umask)
    assert stat.S_IMODE(hostname.stat().st_mode) == 0o644


async def test_a_removal_that_outlasts_its_request_is_not_a_users(engine: FakeEngine) -> None:
    ident = await create(engine)
    timeout = EngineUnreachable("docker.sock", "no answer in time")
    with patch.object(engine_copies, "remove_network", side_effect=timeout), pytest.raises(EngineUnreachable):
        await engine.ours._copies.remove(engine.known.get(ident), "shop")
    await engine.request("DELETE", f"/networks/{ident}")
    assert [network.name for network in engine.ours.networks.all()] == ["shop"]


@pytest.mark.parametrize(("requested", "kept"), [(False, None), (True, IPv6Network("fd00:1::/64"))])
async def test_dockers_choice_of_an_ipv6_subnet_is_dropped(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch, requested: bool, kept: IPv6Network | None
) -> None:
    """Docker would give it to a bridge too, and a container could not join both networks."""
    monkeypatch.setattr(network_publisher, "requested_subnets", lambda *_: Requested(False, requested))
    settings = ipam()
    settings["Config"].append({"Subnet": "fd00:1::/64"})
    await create(engine, EnableIPv6=True, IPAM=settings)
    (network,) = engine.ours.networks.all()
    assert (network.ipv6, network.engine_ipv6_subnet) == (True, kept)


async def test_composes_network_is_replaced_immediately(engine: FakeEngine) -> None:
    await create(engine, Labels=PROJECT)
    assert ipam_drivers(engine) == ["tulle"]


async def test_an_up_immediately_after_down_gets_tulles_allocator_too(engine: FakeEngine) -> None:
    await create(engine, Labels=PROJECT)
    here = cast(Here, engine.ours.networks)
    here.in_use = set(here.channel.live)  # for a few more seconds
    await engine.request("DELETE", f"/networks/{next(iter(engine.there))}")
    await create(engine, Labels=PROJECT)
    assert here.in_use == set(here.channel.live)
    assert ipam_drivers(engine) == ["tulle"]


async def test_composes_network_waits_if_a_creation_would_not(engine: FakeEngine, tmp_path: Path) -> None:
    with (tmp_path / IMAGE).open():
        await create(engine, Labels=PROJECT)
    assert ipam_drivers(engine) == ["default"]


async def test_composes_network_waits_if_docker_has_finished_it_early(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(isolated_network_sync, "SYNC_TIMEOUT", 0)
    await create(engine, Labels=PROJECT)
    assert ipam_drivers(engine) == ["default"]


async def test_composes_network_waits_for_the_start_of_an_existing_container(
    engine: FakeEngine, tmp_path: Path
) -> None:
    engine.labels, hostname = PROJECT, await add_container(engine, tmp_path)
    await start(hostname)
    await create(engine, Labels=PROJECT)
    assert ipam_drivers(engine) == ["default"]
    await start(hostname)
    assert ipam_drivers(engine) == ["tulle"]


async def remove_elsewhere(engine: FakeEngine, pruned: bool = True) -> Network:
    """Another host creates a network and removes it, and this engine loses its copy."""
    engine.has_unique_names = True
    engine.ours.publisher.engine_info = await engine.info()
    network = engine.ours.networks.create(Network(name="shop", subnet=SUBNET, labels=PROJECT))
    await engine.synchronize()
    engine.ours.networks.channel.remove(network, NOW, pruned)
    await engine.synchronize()
    await engine.synchronize()
    assert not engine.there
    return network


@pytest.mark.parametrize("starts", [True, False])
async def test_a_network_returns_for_an_up_that_has_seen_it_just_after_another_hosts_down(
    engine: FakeEngine, tmp_path: Path, starts: bool
) -> None:
    network = await remove_elsewhere(engine)
    hostname = await add_container(engine, tmp_path)
    await (start(hostname) if starts else engine.synchronize())
    assert (ipam_drivers(engine), engine.ours.networks.all()) == (["tulle"], [network])
    await engine.synchronize()
    assert ipam_drivers(engine) == ["tulle"]


@pytest.mark.parametrize("reason", ["removed by name", "too late", "now a bridge", "other network"])
async def test_a_removed_network_does_not_return_for_other_starts(
    engine: FakeEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    await remove_elsewhere(engine, pruned=reason != "removed by name")
    if reason == "too late":
        let_time_pass(monkeypatch)
        assert not await engine.synchronize()
    elif reason == "now a bridge":
        engine.there["bridge"] = {"Id": "bridge", "Name": "shop", "IPAM": {"Driver": "default"}}
    await start(await add_container(engine, tmp_path, "blog" if reason == "other network" else "shop"))
    assert engine.ours.networks.all() == []


async def test_a_starting_engine_is_not_delayed(engine: FakeEngine, tmp_path: Path) -> None:
    await create(engine)
    hostname = await add_container(engine, tmp_path)
    engine.ours.ipam_change.engine_exited()
    await start(hostname)
    assert ipam_drivers(engine) == ["default"]


async def test_an_existing_network_changes_when_none_of_its_containers_runs(engine: FakeEngine) -> None:
    here, ident = cast(Here, engine.ours.networks), engine.make("shop", SUBNET)
    network = await engine.ours.publish(ident)
    engine.stopped, engine.network_mode = [ident], "shop"
    await engine.synchronize()
    assert ipam_drivers(engine) == ["default"], "no client outlives its services"
    use_elsewhere(engine, network)
    here.in_use = {network.id}
    await engine.synchronize()
    assert ipam_drivers(engine) == ["default"]
    here.in_use, engine.network_mode = set(), ident
    await engine.synchronize()
    assert ipam_drivers(engine) == ["default"], "a container needs its ID"
    engine.network_mode = "shop"
    await engine.synchronize()
    assert (ipam_drivers(engine), here.all()) == (["tulle"], [network])


@pytest.mark.parametrize(
    ("by_api", "mode", "remedy"),
    [(False, "shop", "for 10 seconds"), (False, "0shop", "this network's ID"), (True, "", "fixed addresses")],
)
async def test_dockers_allocator_is_reported_if_other_hosts_have_containers(
    engine: FakeEngine, by_api: bool, mode: str, remedy: str
) -> None:
    here, make = cast(Here, engine.ours.networks), engine.make_by_api if by_api else engine.make
    engine.stopped, engine.network_mode = ["0shop"], mode
    network = await engine.ours.publish(make("shop", SUBNET))
    here.in_use = {network.id}
    here.channel.advertise("web", network, [uses_network(network)])
    await engine.synchronize()
    assert engine.problems() == []
    use_elsewhere(engine, network)
    await engine.synchronize()
    assert remedy in provoked_alone(Code.ADDRESSES_UNSTABLE, engine.problems())


@pytest.mark.parametrize("gateway", ["172.18.0.1", "172.18.0.254"])
async def test_a_copy_tells_the_definition_of_its_network(engine: FakeEngine, gateway: str) -> None:
    ident = engine.make("shop", SUBNET, IPAM=ipam(Gateway=gateway), Labels=PROJECT, Attachable=True)
    if gateway != "172.18.0.1":
        engine.known.add(msgspec.structs.replace(engine.known.get(ident), gateway=gateway))
    network = await engine.ours.publish(ident)
    copy = msgspec.convert({"Id": "copy", **creation_request(network, "shop", "tulle", True)}, ListedNetwork)
    assert definition_of_copy(copy, copy.as_network("tulle", 1376, True), Here.own_name).id == network.id
