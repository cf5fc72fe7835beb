"""An endpoint is removed once Podman no longer has it, and never in doubt."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from runtimes.podman.fake_host import ADDRESS, ID, NAMESPACE, FakeHost
from testlib.stand_ins import async_returning
from tulle.core.requests import ConnectRequest
from tulle.errors import UserError
from tulle.host.containers import netns_lookup
from tulle.networks.container_reference import parse_container
from tulle.networks.endpoints import PODMAN
from tulle.runtimes.engine_files import copy_suffix
from tulle.runtimes.podman import storage
from tulle.runtimes.podman.stale_endpoints import StaleEndpoints

LISTED: dict[str, object] = {"newNetworks": {"tulle": {}}}


@pytest.fixture(autouse=True)
def namespace_exists(monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    monkeypatch.setattr(storage, "in_use", list)
    monkeypatch.setattr(netns_lookup, "exists", exists := AsyncMock(return_value=True))
    return exists


async def stays(host: FakeHost) -> bool:
    await host.podman.take_over()
    await StaleEndpoints(host.containers, host.podman, "tulle")._reconcile()
    containers = host.containers
    parts = containers.endpoints, list(containers.attachments), list(containers.inventory), host.dns_names()
    (has_all,) = set(map(bool, parts))
    return has_all


@pytest.mark.parametrize(
    ("config", "address", "is_mounted", "expected"),
    [
        pytest.param(LISTED, ADDRESS, True, True, id="running"),
        pytest.param(LISTED, "", True, True, id="starting"),
        pytest.param({"orderedNetworks": [{"name": "tulle"}]}, "", True, True, id="starting in Podman 6"),
        pytest.param({}, ADDRESS, True, True, id="teardown may still fail"),
        pytest.param({}, "", True, False, id="disconnected"),
        pytest.param({"newNetworks": {"shop": {}}}, "", True, False, id="moving to another network"),
        pytest.param(LISTED, "", False, False, id="stopped"),
        pytest.param(LISTED, "10.40.0.2/16", False, False, id="restarted"),
    ],
)
async def test_each_phase_of_a_container(
    tmp_path: Path,
    namespace_exists: AsyncMock,
    config: dict[str, object],
    address: str,
    is_mounted: bool,
    expected: bool,
) -> None:
    host, namespace_exists.return_value = FakeHost(tmp_path), is_mounted
    host.store(config, address)
    assert await stays(host) == expected


async def test_a_container_that_starts_on_a_copy_of_a_cni_network(tmp_path: Path) -> None:
    host = FakeHost(tmp_path, ID + copy_suffix("mine"))
    host.store({"newNetworks": {"mine": {}}})
    assert await stays(host)


async def test_an_interrupted_teardown_is_finished(tmp_path: Path) -> None:
    host = FakeHost(tmp_path)
    host.containers.veths.forget(host.endpoint.veth)
    host.store({})
    assert not await stays(host)


async def test_a_poll_from_before_the_connect_removes_nothing(tmp_path: Path) -> None:
    host = FakeHost(tmp_path)
    host.store({})
    await host.podman._poll()
    host.store(LISTED)
    assert await stays(host)


async def test_a_missing_or_damaged_database_removes_nothing(tmp_path: Path) -> None:
    host = FakeHost(tmp_path)
    assert await stays(host)
    host.database.write_text("damaged" * 100)
    with pytest.raises(UserError, match="Podman's files cannot be read"):
        await stays(host)
    assert host.containers.endpoints


async def test_a_second_setup_replaces_the_endpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    host = FakeHost(tmp_path)
    host.store(LISTED)
    assert await stays(host)
    monkeypatch.setattr(host.connecting, "_connect", async_returning(None))
    await host.connecting.connect(
        ConnectRequest(container=parse_container(NAMESPACE), engine=PODMAN, attachment=ID)
    )
    assert not host.containers.endpoints


async def test_the_check_does_not_wait_for_a_container_that_is_being_connected(tmp_path: Path) -> None:
    host = FakeHost(tmp_path)
    host.store(LISTED)
    async with host.podman.connecting(ID, NAMESPACE, PODMAN, ()), host.containers.veths.locks.of(NAMESPACE):
        assert await asyncio.wait_for(asyncio.create_task(stays(host)), 20)


async def test_a_stuck_check_does_not_block_a_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    host = FakeHost(tmp_path)
    monkeypatch.setattr("tulle.runtimes.connecting.CLEANUP_TIMEOUT", 0)
    monkeypatch.setattr(host.connecting.stale_endpoints, "catch_up", asyncio.Event().wait)
    monkeypatch.setattr(host.connecting, "_connect", async_returning(host.endpoint))
    request = ConnectRequest(container=parse_container(NAMESPACE), engine=PODMAN, attachment=ID)
    assert await asyncio.wait_for(host.connecting.connect(request), 20) == host.endpoint
