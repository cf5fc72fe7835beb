"""Containers that could not start, because their network was missing, are repaired."""

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import patch

import pytest
from core.fakes import FakeVeths

from testlib.problem_codes import provoked_alone
from tulle.errors import StorageError
from tulle.host.concurrency import checks
from tulle.host.containers.veth import Wiring
from tulle.host.state.store import Record
from tulle.networks.endpoints import DOCKER_NETWORK
from tulle.problems import Code
from tulle.runtimes.docker.client import Actor, DockerClient, EngineRefused, Event
from tulle.runtimes.docker.plugin.containers import container_repair
from tulle.runtimes.docker.plugin.containers.container_repair import ContainerRepair
from tulle.runtimes.docker.plugin.protocol.plugin_messages import veth_of
from tulle.runtimes.docker.plugin.socket.responder import NOT_READY, REFUSAL

from ..conftest import Records

OLD, NEW, ENDPOINT = "a1" * 32, "b2" * 32, "c3" * 32
CONNECT, DISCONNECT = "/networks/shop/connect", "/networks/shop/disconnect"


class FakeEngine(DockerClient):
    """Has the network shop. Requests for ``refused`` paths fail, and for ``hanging`` paths never end."""

    def __init__(self) -> None:
        super().__init__()
        self.there: dict[str, dict[str, Any]] = {}
        self.driver = "tulle"
        self.posts: list[str] = []
        self.listed: set[str] = set()
        self.refused: set[str] = set()
        self.hanging: set[str] = set()
        self.store, self.veths = Records(), FakeVeths()
        self.repair = ContainerRepair(self, "tulle", self.veths.endpoints, self.store, ())

    async def restart_daemon(self) -> None:
        await self.repair.stop()
        records = [Record(save.kind, save.key, save.value) for save in self.store.kept.values()]
        self.repair = ContainerRepair(self, "tulle", self.veths.endpoints, self.store, records)

    async def survey(self) -> float | None:
        pause = await self.repair.survey()
        await run_checks()
        return pause

    def add(
        self, name: str, state: str = "exited", error: str = NOT_READY, network: str = NEW, owner: str = ""
    ) -> None:
        place = {
            "NetworkID": network,
            "EndpointID": ENDPOINT if state == "running" else "",
            "Aliases": ["www"],
        }
        self.there[name] = {
            "Id": name,
            "Name": f"/{name}",
            "State": state,
            "Error": error,
            "HostConfig": {
                "RestartPolicy": {"Name": "always"},
                "NetworkMode": owner and f"container:{owner}",
            },
            "NetworkSettings": {"Networks": {} if owner else {"shop": place}},
        }

    def networks(self, name: str) -> Any:
        return self.there[name]["NetworkSettings"]["Networks"]

    def running(self) -> list[str]:
        return [name for name, container in self.there.items() if container["State"] == "running"]

    async def request(self, method: str, path: str, body: Any = None, query: Any = None, **_: Any) -> bytes:
        if path == "/containers/json":
            states = json.loads(query.get("filters", "{}")).get("status")
            listed = [each for each in self.there.values() if not states or each["State"] in states]
            self.listed |= {each["Id"] for each in listed}
            return json.dumps(listed).encode()
        if method == "POST":
            self.posts.append(path)
        if path in self.hanging:
            await asyncio.Event().wait()
        if path in self.refused:
            raise EngineRefused("no address is free", 500)
        return json.dumps(self._respond(path, body)).encode()

    def _respond(self, path: str, body: Any) -> object:
        match path.split("/")[1:]:
            case ["networks"]:
                return [{"Id": NEW, "Name": "shop", "Driver": self.driver}]
            case ["containers", name, "json"] if name in self.there:
                runs, found = name in self.running(), self.there[name]
                return found | {"State": {"Running": runs, "Pid": int(runs), "Error": found["Error"]}}
            case ["containers", name, "start"]:
                self.there[name]["State"] = "running"
            case ["networks", "shop", "disconnect"]:
                del self.networks(body["Container"])["shop"]
            case ["networks", "shop", "connect"]:
                aliases = body["EndpointConfig"]["Aliases"]
                self.networks(body["Container"])["shop"] = {
                    "NetworkID": NEW,
                    "EndpointID": "d4" * 32,
                    "Aliases": aliases,
                }
            case _:
                raise EngineRefused("not found", 404)
        return None


async def run_checks() -> None:
    """Nothing here waits for time or I/O."""
    for _ in range(50):
        await asyncio.sleep(0)


@pytest.fixture
async def engine(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FakeEngine]:
    monkeypatch.setattr(checks, "RETRY_DELAY", 0)
    made = FakeEngine()
    yield made
    await made.repair.stop()


async def test_a_container_that_restarts_is_repaired_after_the_attempt(engine: FakeEngine) -> None:
    """Docker gives up when it does not find the network, and reports no event."""
    engine.add("web", "restarting")
    assert await engine.survey() is None
    engine.add("web", "restarting", network=OLD)
    assert await engine.survey()
    assert engine.posts == []
    engine.add("web", error=f"network {OLD} not found", network=OLD)
    assert await engine.survey() is None
    assert engine.posts == [CONNECT, "/containers/web/start"]


@pytest.mark.parametrize(
    ("error", "started"),
    [
        (f"NetworkDriver.CreateEndpoint: {REFUSAL['Err']}", True),
        (f"IpamDriver.RequestAddress: an error of a later version {NOT_READY}", True),
        ('error looking up network plugin tulle: plugin "tulle" not found', True),
        ("driver failed programming external connectivity: port is already allocated", False),
    ],
)
async def test_only_containers_that_failed_without_tulle_are_started(
    engine: FakeEngine, error: str, started: bool
) -> None:
    engine.add("web", error=error)
    await engine.survey()
    assert bool(engine.running()) is started


@pytest.mark.parametrize("owner_state", ["exited", "running"])
async def test_sidecars_follow_their_owner(engine: FakeEngine, owner_state: str) -> None:
    error = "cannot join network of a non running container"
    await engine.survey()  # Docker may restart while the daemon keeps running
    engine.add("web", owner_state)
    engine.add("sidecar", error=error, owner="web")
    engine.add("nested", error=error, owner="sidecar")
    engine.add("stopped-by-user", error="", owner="web")
    await engine.survey()
    assert engine.running() == ["web", "sidecar", "nested"]


@pytest.mark.parametrize(("timeout", "posts"), [(3600, []), (0, [DISCONNECT, CONNECT])])
async def test_a_container_without_its_interface_is_connected_again_unless_it_is_exiting(
    engine: FakeEngine, timeout: int, posts: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(container_repair, "EXIT_TIMEOUT", timeout)
    await engine.restart_daemon()
    engine.add("web", "running")
    endpoint = engine.veths.add(
        "", "10.32.0.1/12", veth=veth_of(ENDPOINT), wiring=Wiring(engine=DOCKER_NETWORK)
    )
    assert await engine.survey() is None
    engine.veths.lose_interface(endpoint)
    assert await engine.survey()
    assert engine.posts == posts


async def test_a_missing_endpoint_is_replaced_only_after_a_start_of_the_daemon(engine: FakeEngine) -> None:
    """Later, a user is disconnecting the container."""
    engine.add("web", "running")
    for _ in range(2):
        await engine.survey()
    assert engine.posts == [DISCONNECT, CONNECT]


@pytest.mark.parametrize("interrupted", [DISCONNECT, CONNECT])
async def test_the_next_daemon_completes_a_reconnection(engine: FakeEngine, interrupted: str) -> None:
    engine.add("web", "running")
    engine.hanging = {interrupted}
    await engine.survey()
    await engine.restart_daemon()
    engine.hanging.clear()
    await engine.survey()
    place = engine.networks("web")["shop"]
    assert place["EndpointID"] != ENDPOINT
    assert (place["Aliases"], engine.store.kept) == (["www"], {})


async def test_no_container_is_disconnected_while_the_disk_is_full(engine: FakeEngine) -> None:
    engine.add("web", "running")
    with patch.object(Records, "save_soon", side_effect=StorageError("the disk is full")):
        await engine.survey()
    assert engine.posts == []
    await run_checks()
    assert engine.posts == [DISCONNECT, CONNECT]


async def test_a_refused_reconnection_ends_with_its_container(engine: FakeEngine) -> None:
    engine.add("web", "running")
    engine.refused = {CONNECT}
    await engine.survey()
    assert "docker network connect shop web" in str(engine.repair.problems())
    engine.there.clear()
    await run_checks()
    assert (engine.repair.problems(), engine.store.kept) == ([], {})


async def test_a_reconnection_ends_with_its_network(
    engine: FakeEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(container_repair, "NETWORK_TIMEOUT", 0)
    engine.add("web", "running")
    engine.refused = {CONNECT}
    await engine.survey()
    await engine.restart_daemon()
    engine.refused, engine.driver = set(), "bridge"
    assert await engine.survey() is None
    assert (engine.networks("web"), engine.store.kept) == ({}, {})


async def test_each_container_is_retried_alone(engine: FakeEngine) -> None:
    for name in ("hangs", "web", "db"):
        engine.add(name)
    engine.hanging, engine.refused = {"/containers/hangs/json"}, {"/containers/web/start"}
    await engine.survey()
    assert engine.running() == ["db"]
    engine.refused.clear()
    await run_checks()
    assert (engine.running(), engine.repair.problems()) == (["web", "db"], [])


async def test_a_refused_start_is_a_problem_until_the_container_starts(engine: FakeEngine) -> None:
    engine.add("web")
    engine.refused = {"/containers/web/start"}
    await engine.survey()
    engine.add("web", error="port is already allocated")
    await engine.survey()
    assert "docker start web" in provoked_alone(Code.DOCKER_NETWORK_REFUSED, engine.repair.problems())
    engine.repair.on_event(Event("container", "start", Actor("web")))
    assert engine.repair.problems() == []


@pytest.mark.parametrize(("turn", "posts"), [(3600, []), (0, [DISCONNECT, CONNECT])])
async def test_a_stuck_reconnection_delays_the_next_only_for_its_turn(
    engine: FakeEngine, turn: int, posts: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(container_repair, "TURN_TIME", turn)
    for name in ("hangs", "web"):
        engine.add(name, "running")
    engine.hanging = {"/containers/hangs/json"}
    await engine.survey()
    assert engine.posts == posts


async def test_a_crash_after_the_disconnection_does_not_strand_the_container(engine: FakeEngine) -> None:
    engine.add("web", "running")
    engine.hanging.add(CONNECT)
    await engine.survey()
    assert not engine.networks("web")
    engine.store.kept, engine.hanging = engine.store.on_disk, set()
    await engine.restart_daemon()
    await engine.survey()
    assert engine.networks("web")["shop"]["Aliases"] == ["www"]


async def test_only_the_first_survey_lists_running_containers(engine: FakeEngine) -> None:
    """Docker's list takes longer with each container, and each new network causes surveys."""
    engine.add("other", "running")
    await engine.survey()
    engine.listed.clear()
    engine.add("web", network=OLD)
    await engine.survey()
    assert (engine.listed, engine.running()) == ({"web"}, ["other", "web"])
