"""An API client's network keeps its Docker ID until a conflict appears."""

from ipaddress import IPv4Address
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest
from msgspec.structs import replace

from runtimes.docker.plugin.networks.sync_lab import (
    PROJECT,
    FakeEngine,
    Here,
    new_engine,
    preferred,
    tell_from_elsewhere,
    use_elsewhere,
)
from testlib.stand_ins import UNUSED, async_returning, returning
from tulle.errors import StorageError
from tulle.networks.docker_subnets import DOCKER, GWBRIDGE
from tulle.networks.host_advertisements import has_route, uses_network
from tulle.networks.network import TRANSIENT
from tulle.runtimes.docker.client import Summary
from tulle.runtimes.docker.plugin.containers.container_repair import ContainerRepair
from tulle.runtimes.docker.plugin.networks.network_records import KEEP_ID
from tulle.runtimes.docker.plugin.plugin import Plugin


async def create(engine: FakeEngine, name: str, subnet: str, by_api: bool = True, **settings: Any) -> bool:
    """Create a network while a host is off. Returns whether it was not replaced."""
    cast(Here, engine.ours.networks).creation_lock.is_held.return_value = False
    ident = engine.make(name, subnet, **settings)
    if by_api:
        engine.there[ident]["IPAM"]["Options"] = None
    await engine.ours.follow_creation(ident, returning(None))
    return not engine.known.all()[-1].own_ipam


@pytest.mark.parametrize(
    ("settings", "is_kept"),
    [
        ({}, True),
        ({"Labels": PROJECT}, False),
        ({"Options": {KEEP_ID: "false"}}, False),
        ({"by_api": False}, False),
        ({"by_api": False, "Labels": {"org.testcontainers": "true"}}, True),
        ({"by_api": False, "Options": {KEEP_ID: "true"}}, True),
    ],
)
async def test_which_clients_keep_the_id(settings: dict[str, Any], is_kept: bool) -> None:
    assert await create(new_engine(), "shop", "172.18.0.0/16", **settings) == is_kept


async def test_half_of_the_scarce_subnets_are_left_to_bridges() -> None:
    engine = new_engine()
    kept = [await create(engine, f"job{index}", str(subnet)) for index, subnet in enumerate(DOCKER[:24])]
    assert kept == [True] * 23 + [False]


@pytest.mark.parametrize("is_elsewhere", [False, True])
async def test_a_scarce_subnet_yields_only_to_a_bridge_of_another_host(is_elsewhere: bool) -> None:
    engine = new_engine()
    engine.ours.networks.channel.advertise("routes", None, map(has_route, DOCKER[:16]))
    if is_elsewhere:
        tell_from_elsewhere(engine, has_route(DOCKER[15]))
    assert await create(engine, "job", str(DOCKER[15])) != is_elsewhere


@pytest.mark.parametrize(
    "obstacle", ["", "fixed address", "ID", "other settings", "unused winner", "transient"]
)
async def test_running_containers_move_to_an_equal_network(
    obstacle: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = new_engine()
    engine.has_unique_names = True
    here = cast(Here, engine.ours.networks)
    labels = {TRANSIENT: "1"} if obstacle == "transient" else {}
    await create(engine, "shop", "172.18.0.0/16", Internal=obstacle == "other settings", Labels=labels)
    (own,), (ident,) = here.all(), engine.there
    winner = here.create(preferred(own))
    here.in_use, engine.known.joined = {own.id}, {ident}
    if obstacle != "unused winner":
        use_elsewhere(engine, winner)
    if obstacle == "fixed address":
        monkeypatch.setattr(here.channel.hosts, "held_elsewhere", lambda _: {IPv4Address("172.18.0.9")})
    place = {"IPAMConfig": {"IPv4Address": "172.18.0.9"}}
    web = {
        "Id": "web",
        "State": "running",
        "HostConfig": {"NetworkMode": ident if obstacle == "ID" else "shop"},
        "NetworkSettings": {"Networks": {"shop": place}},
    }
    monkeypatch.setattr(engine, "containers", async_returning([msgspec.convert(web, Summary)]))
    await engine.synchronize()
    assert [call.args for call in engine.disconnect.await_args_list] == (
        [] if obstacle else [("web", "shop")]
    )
    assert [record.network_id for record in engine.known.all()] == [own.id if obstacle else winner.id]


@pytest.mark.parametrize(
    ("front_wins_with", "back_wins_with", "joined", "moved"),
    [
        ("172.20.0.0/16", "", ["front", "local"], []),
        ("172.20.0.0/16", "", ["front"], ["front"]),
        ("172.21.0.0/16", "", ["front"], []),
        ("172.19.0.0/16", "", ["front", "back"], []),
        ("172.19.0.0/16", "172.18.0.0/16", ["front", "back"], ["front", "back"]),
        ("172.19.0.0/16", "172.20.0.0/16", ["front", "back", "local"], []),
    ],
    ids=["own bridge", "other bridge", "gwbridge", "other network", "swap", "blocked by a blocked merge"],
)
async def test_no_container_gets_one_subnet_twice(
    front_wins_with: str,
    back_wins_with: str,
    joined: list[str],
    moved: list[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    engine = new_engine()
    engine.has_unique_names = True
    here = cast(Here, engine.ours.networks)
    await create(engine, "front", "172.18.0.0/16")
    await create(engine, "back", "172.19.0.0/16")
    here.in_use, engine.known.joined = set(here.channel.live), set(engine.there)
    for name, subnet in (("local", "172.20.0.0/16"), (GWBRIDGE, "172.21.0.0/16")):
        engine.there[name] = {"Id": name, "Name": name, "IPAM": {"Config": [{"Subnet": subnet}]}}
    winners = []
    for name, subnet in (("front", front_wins_with), ("back", back_wins_with)):
        own = here.channel.find(name)
        assert own is not None
        twins = (replace(own, subnet=subnet, engine=f"02:00:00:00:01:{host:02x}") for host in range(256))
        winners += [here.create(min(twins, key=lambda twin: twin.id))] if subnet else []
    tell_from_elsewhere(engine, *map(uses_network, winners))
    web = {"Id": "web", "State": "running", "NetworkSettings": {"Networks": {name: {} for name in joined}}}
    monkeypatch.setattr(engine, "containers", async_returning([msgspec.convert(web, Summary)]))
    await engine.synchronize()
    assert [call.args[1] for call in engine.disconnect.await_args_list] == moved


async def test_a_merge_is_repeated_after_a_full_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    engine = new_engine()
    engine.has_unique_names = True
    here = cast(Here, engine.ours.networks)
    await create(engine, "shop", "172.18.0.0/16")
    (own,), (ident,) = here.all(), engine.there
    use_elsewhere(engine, winner := here.create(preferred(own)))
    here.in_use, engine.known.joined = {own.id}, {ident}
    web = {"Id": "web", "State": "running", "NetworkSettings": {"Networks": {"shop": {}}}}
    monkeypatch.setattr(engine, "containers", async_returning([msgspec.convert(web, Summary)]))
    engine.disconnect.side_effect, engine.busy = [StorageError("the disk is full"), None], 1
    for _ in range(2):
        await engine.synchronize()
        engine.reconciler.status.retry_now()
    assert [record.network_id for record in engine.known.all()] == [winner.id]


async def test_containers_are_reconnected_even_if_docker_keeps_the_network() -> None:
    """Docker sends no network event then."""
    engine = AsyncMock(**{"get.return_value": {"NetworkSettings": {}}})
    repair = ContainerRepair(engine, "tulle", UNUSED, Mock(saved=async_returning(None)), ())
    plugin = Mock(repair=repair, _changes=1, _changes_seen=1)
    plugin._listen = plugin._reconciler = plugin._driver = AsyncMock()
    await Plugin._reconcile(plugin)
    plugin._rechecks.request.assert_not_called()
    await repair.disconnect_for_replacement("web", "shop")
    await Plugin._reconcile(plugin)
    plugin._rechecks.request.assert_any_call(repair.survey)
