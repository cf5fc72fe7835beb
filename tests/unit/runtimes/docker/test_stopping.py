"""When a Docker container is stopping, and what is known while it exits."""

import asyncio
import json
from ipaddress import IPv4Interface
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from tulle.core.containers.inventory import ContainerInfo, Inventory, RunState
from tulle.features.labels.feature import LabelCheck
from tulle.networks.endpoints import DOCKER, Change, Container, Endpoint, Endpoints
from tulle.networks.network import SHARED
from tulle.runtimes.docker import inventory as writing
from tulle.runtimes.docker.client import Actor, DockerClient, Event
from tulle.runtimes.docker.engine_settings import stop_timeout_of
from tulle.runtimes.docker.stopping import signal_number

ADDRESSES = (IPv4Interface("10.32.0.1/12"),)
ENDPOINT = Endpoint(Container("web", "ns", "ref"), SHARED, ADDRESSES, "", "eth0", "tl1", 5, DOCKER)


class Scene(DockerClient):
    """An engine with the container "web". Checks run only when the test says so."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **config: object) -> None:
        super().__init__()
        self.config, self.pid, self.listens, self.now = config, 7, True, 0.0
        monkeypatch.setattr(writing, "time", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(writing, "Rechecks", lambda what: Mock())
        self.endpoints = Endpoints()
        self.endpoints.put(ENDPOINT)
        self.inventory = Inventory(self.endpoints)
        self.writer = writing.DockerInventory(self, self.inventory, self.is_listening)

    async def request(self, method: str, path: str, **_: Any) -> bytes:
        described = {"Id": "web", "Name": "/web", "State": {"Pid": self.pid}, "Config": self.config}
        return json.dumps({} if path.startswith("/images") else described).encode()

    async def is_listening(self, container: ContainerInfo) -> bool:
        await asyncio.sleep(0)
        return self.listens

    def signal(self, number: str) -> None:
        self.writer.on_event(Event("container", "kill", Actor("web", {"signal": number})))

    async def state_at(self, now: float, listens: bool) -> RunState:
        self.now, self.listens = now, listens
        await self.writer._check("web")
        (container,) = self.inventory
        return container.state


@pytest.mark.parametrize(
    ("text", "number"),
    [("", 15), ("SIGQUIT", 3), ("int", 2), ("10", 10), ("SIGRTMIN+3", 37), ("RTMAX-2", 62), ("RTMAX", 64)],
)
def test_stop_signals(text: str, number: int) -> None:
    assert signal_number(text) == number


async def test_a_container_stays_out_while_it_does_not_listen(monkeypatch: pytest.MonkeyPatch) -> None:
    scene = Scene(monkeypatch, StopSignal="SIGRTMAX-1")
    scene.signal("1")
    assert await scene.state_at(0, listens=False) is RunState.RUNNING
    scene.signal("63")
    assert await scene.state_at(12, listens=True) is RunState.STOPPING
    assert await scene.state_at(14, listens=False) is RunState.STOPPING
    assert await scene.state_at(40, listens=True) is RunState.RUNNING
    assert await scene.writer._check("web"), "it is checked again"
    assert await scene.state_at(50, listens=False) is RunState.STOPPING


@pytest.mark.parametrize("value", ["private", "9", "15"])
async def test_a_label_that_hides_the_signal(monkeypatch: pytest.MonkeyPatch, value: str) -> None:
    scene = Scene(monkeypatch, Labels={"signal": value})
    assert await scene.state_at(0, listens=False) is RunState.RUNNING
    scene.signal(value)
    assert await scene.state_at(1, listens=True) is RunState.RUNNING, "it may have been a reload"
    assert await scene.state_at(2, listens=False) is RunState.STOPPING


@pytest.mark.parametrize("exits", [True, False])
async def test_a_lost_network_is_reported_only_if_the_container_still_runs(
    monkeypatch: pytest.MonkeyPatch, exits: bool
) -> None:
    scene = Scene(monkeypatch, Labels={"tulle.publish": "443"})
    await scene.state_at(0, listens=True)
    scene.endpoints.remove(ENDPOINT.veth)
    scene.writer.endpoint_changed(Change(ENDPOINT, None))
    labels = LabelCheck(scene.inventory)
    assert labels.unapplied() == []
    scene.pid = 0 if exits else 7
    await scene.state_at(1, listens=True)
    assert ("is on no tulle network" in str(labels.unapplied())) != exits


@pytest.mark.parametrize(
    ("flags", "timeout"), [("", 10), ("--config-file /own.json", 60), ("--default-stop-timeout=90", 90)]
)
async def test_the_engine_has_a_default_timeout(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, flags: str, timeout: int
) -> None:
    (tmp_path / "cmdline").write_text("\0".join(["dockerd", *flags.split()]))
    (tmp_path / "root").mkdir()
    (tmp_path / "root/own.json").write_text('{"default-stop-timeout": 60}')
    monkeypatch.setattr(writing, "default_stop_timeout", lambda _: stop_timeout_of(tmp_path))
    scene = Scene(monkeypatch)
    scene.signal("15")
    await scene.writer._read_stop_timeout()
    assert await scene.state_at(timeout, listens=True) is RunState.STOPPING
    assert await scene.state_at(timeout + 4, listens=True) is RunState.RUNNING
