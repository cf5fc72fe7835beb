"""A project reserves the names of its containers in the inventory, so stopped containers must stay there."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from runtimes.podman.fake_host import ID, NAMESPACE, FakeHost
from tulle.core.containers.inventory import RunState
from tulle.resources.labels import PROJECT, SERVICE
from tulle.runtimes.podman import readiness

CREATED, EXITED = 1, 6
OPTIONS = {"aliases": ["blog-db-1", "db", "cache", ID[:12]]}
DB: dict[str, object] = {
    "name": "blog-db-1",
    "labels": {PROJECT: "blog", SERVICE: "db"},
    "newNetworks": {"tulle": OPTIONS},
}


def known(host: FakeHost) -> list[object]:
    return [(entry.state, entry.networks, entry.aliases) for entry in host.containers.inventory]


async def test_a_stopped_service_is_known_until_it_is_removed(tmp_path: Path) -> None:
    host = FakeHost(tmp_path)
    host.store(DB)
    await host.podman.take_over()
    host.store(DB, state=EXITED)
    await host.containers.disconnect(host.endpoint)
    host.podman.remove_if_disconnected(ID)
    stopped = [(RunState.STOPPED, ("tulle",), ("cache",))]
    assert known(host) == stopped
    assert not host.podman.is_connected(ID)
    assert host.containers.inventory.attached_as(NAMESPACE) is None
    for step in (host.podman._poll, host.podman.take_over):
        await step()
        assert known(host) == stopped
    host.database.unlink()
    await host.podman._poll()
    assert known(host) == []


async def test_a_created_service_is_stopped_until_it_is_connected(tmp_path: Path) -> None:
    host = FakeHost(tmp_path)
    host.store(DB, state=CREATED)
    await host.podman._poll()
    assert known(host) == [(RunState.STOPPED, ("tulle",), ("cache",))]
    await host.podman.take_over()
    await host.podman._poll()  # Podman stores the new state only after the plugin's response
    assert known(host) == [(RunState.RUNNING, ("tulle",), ("cache",))]


async def test_other_stopped_containers_are_not_listed(tmp_path: Path) -> None:
    host = FakeHost(tmp_path)
    host.store(DB | {"labels": {"tulle.publish": "80"}}, state=EXITED)
    await host.podman._poll()
    assert known(host) == []


@pytest.mark.parametrize(
    "networks",
    [
        {"newNetworks": {"tulle": {}, "shop": {"aliases": ["sql"]}}},
        {"orderedNetworks": [{"name": "tulle"}, {"name": "shop", "aliases": ["sql"]}]},
    ],
    ids=["Podman 5", "Podman 6"],
)
async def test_aliases_follow_the_database(tmp_path: Path, networks: dict[str, object]) -> None:
    host = FakeHost(tmp_path)
    host.store(DB)
    await host.podman.take_over()
    assert known(host) == [(RunState.RUNNING, ("tulle",), ("cache",))]
    host.store(DB | networks)
    await host.podman._poll()
    assert known(host) == [(RunState.RUNNING, ("shop", "tulle"), ("sql",))]


async def test_the_health_log_of_an_unconnected_service_is_not_polled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(readiness, "health_status", read := Mock())
    host = FakeHost(tmp_path)
    host.store(DB | {"newNetworks": {"podman": {}}, "healthcheck": {"Test": ["CMD", "true"]}})
    await host.podman._poll()
    assert known(host) == [(RunState.RUNNING, ("podman",), ())]
    read.assert_not_called()
