"""Which events make the daemon inspect a container, and what it concludes about its privileges."""

import asyncio
from ipaddress import IPv4Address
from pathlib import Path
from unittest.mock import AsyncMock, patch

import msgspec
import pytest
from core.fakes import FakeVeths

from tulle.core.containers.inventory import ContainerInfo, Interface, Inventory, Runtime
from tulle.host.concurrency import checks
from tulle.host.containers.veth import Wiring
from tulle.networks.container_reference import DOCKER_HOLDER
from tulle.networks.endpoints import DOCKER_NETWORK, Endpoints
from tulle.resources.labels import PROJECT, SERVICE, Labels
from tulle.runtimes.docker.client import (
    Actor,
    Config,
    Event,
    HostConfig,
    Inspected,
    Mount,
    State,
    Summary,
    Volume,
)
from tulle.runtimes.docker.inventory import DockerInventory, describe


def test_a_start_on_a_bridge_takes_one_inspection() -> None:
    writer = DockerInventory(AsyncMock(), Inventory(Endpoints()), AsyncMock())
    create, start = (Event("container", action, Actor("web")) for action in ("create", "start"))
    connect = Event("network", "connect", Actor("shop", {"container": "web", "type": "bridge"}))
    with patch.object(writer, "refresh") as refresh:
        for event in (create, connect, start):
            writer.on_event(event)
        assert refresh.call_count == 1
        writer.on_event(connect)
        assert refresh.call_count == 2


@pytest.mark.parametrize(
    ("host_config", "expected"),
    [('{"CapAdd": null}', True), ('{"CapAdd": ["NET_ADMIN"]}', False), ('{"Privileged": true}', False)],
)
def test_default_capabilities(host_config: str, expected: bool) -> None:
    found = Inspected("web", "/web", State(), host_config=msgspec.json.decode(host_config, type=HostConfig))
    assert describe(found, Labels()).has_default_capabilities is expected


def on_two_networks() -> Inventory:
    veths = FakeVeths()
    veths.add("", "172.18.0.2/16", veth="te1", wiring=Wiring(engine=DOCKER_NETWORK))
    inventory = Inventory(veths.endpoints)
    interfaces = Interface(veth="te1", address="172.18.0.2"), Interface(veth="te2", address="172.19.0.2")
    inventory.put(ContainerInfo(id="web", runtime=Runtime.DOCKER, interfaces=interfaces, healthy=False))
    return inventory


def test_a_container_that_leaves_one_of_its_networks_is_inspected() -> None:
    """Otherwise DNS would still leave the names on its former bridge to Docker."""
    writer = DockerInventory(AsyncMock(), on_two_networks(), AsyncMock())
    with patch.object(writer, "refresh") as refresh:
        for container in ("web", "only-on-a-bridge"):
            writer.on_event(Event("network", "disconnect", Actor("shop", {"container": container})))
    refresh.assert_called_once_with("web")


def test_a_bridge_container_with_the_same_address_does_not_decide_readiness() -> None:
    inventory, twin = on_two_networks(), Interface(veth="te3", address="172.18.0.2")
    inventory.put(ContainerInfo(id="twin", runtime=Runtime.DOCKER, interfaces=(twin,)))
    assert not inventory.is_ready(f"{DOCKER_HOLDER}1", IPv4Address(twin.address))


@pytest.mark.parametrize("is_from_compose", [True, False])
async def test_a_volume_is_read_with_its_origin_and_its_access(tmp_path: Path, is_from_compose: bool) -> None:
    (tmp_path / "rows").touch()
    config = Config(labels={PROJECT: "shop", SERVICE: "db"})
    mounts = [Mount("volume", "shop_data", destination="/data", driver="local")]
    mounts.append(Mount("bind", source=str(tmp_path), destination="/settings", writable=False))
    engine, inventory, is_described = AsyncMock(), Inventory(Endpoints()), asyncio.Event()
    engine.find.return_value = Inspected("db", "/db", State(), config, mounts=mounts)
    engine.find_volume.return_value = Volume(
        "local", str(tmp_path), labels={PROJECT: "shop"} if is_from_compose else None
    )
    engine.get.return_value.config = None  # the image has no labels
    inventory.listeners.append(lambda before, after: is_described.set())
    writer = DockerInventory(engine, inventory, AsyncMock())
    writer.refresh("db")
    await asyncio.wait_for(is_described.wait(), 30)
    await writer.stop()
    db = inventory.get("db")
    assert [(mount.is_empty, mount.is_from_compose) for mount in db.data] == [(False, is_from_compose)]
    assert [mount.target for mount in db.other_mounts] == ["/settings"]


async def test_a_failure_says_what_could_not_be_read(monkeypatch: pytest.MonkeyPatch) -> None:
    messages, engine = asyncio.Queue[str](), AsyncMock()
    monkeypatch.setattr(checks, "log_error", lambda text, error: messages.put_nowait(text))
    engine.local_volumes.side_effect = engine.find.side_effect = OSError
    writer = DockerInventory(engine, Inventory(Endpoints()), AsyncMock())
    with patch("tulle.runtimes.docker.inventory.default_stop_timeout", side_effect=OSError):
        writer.on_resync([])
        writer.on_event(Event("container", "kill", Actor("web", {"signal": "15"})))
        logged = {await asyncio.wait_for(messages.get(), 30) for _ in range(3)}
        await writer.stop()
    subjects = {text.partition(" is not up to date")[0] for text in logged}
    assert subjects == {"the list of Docker's volumes", "Docker's stop timeout", "the description of web"}


async def test_a_container_that_starts_before_its_first_inspection_has_its_data(tmp_path: Path) -> None:
    (tmp_path / "rows").touch()
    stored = tmp_path / "containers/db/config.v2.json"
    stored.parent.mkdir(parents=True)
    stored.write_text('{"Config": {"Cmd": ["start-dev"]}}')  # Keycloak then embeds its database
    listed = {
        "Id": "db",
        "Image": "keycloak:26",
        "Labels": {PROJECT: "shop", SERVICE: "db"},
        "Mounts": [{"Type": "volume", "Name": "shop_data", "Driver": "local"}],
    }
    engine = AsyncMock()
    engine.containers_called.return_value = [msgspec.convert(listed, Summary)]
    engine.find_volume.return_value = Volume("local", str(tmp_path))
    engine.get.return_value.config = None  # the image has no labels
    writer = DockerInventory(engine, Inventory(Endpoints()), AsyncMock())
    container = await writer.describe_starting("db", str(tmp_path))
    assert [(mount.volume, mount.is_empty) for mount in container.data] == [("shop_data", False)]
    assert container.is_data_store
