"""Names of containers on the plugin's networks: asked of Docker after each event, until it answers."""

import asyncio
import json
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from tulle.core.requests import NameRequest
from tulle.host import checks
from tulle.names.hostname import complete
from tulle.runtimes.docker.client import (
    Actor,
    Config,
    DockerClient,
    EndpointSettings,
    EngineRefused,
    EngineUnreachable,
    Event,
    HealthCheck,
    Inspected,
    State,
    Summary,
)
from tulle.runtimes.docker.plugin import endpoint_names as names
from tulle.runtimes.docker.plugin.endpoint_names import EndpointNames

ADDRESSES = {"first": "10.32.0.1", "second": "10.32.0.2"}


class FakeEngine(DockerClient):
    """Answers for a container when its gate is open; ``errors`` come before that."""

    def __init__(self) -> None:
        super().__init__()
        self.errors: list[Exception] = []
        self.gates: dict[str, asyncio.Event] = {}
        self.asked: list[str] = []
        self.lists = 0
        self.called = {"first": "web", "second": "db"}
        self.health = ""

    async def request(self, method: str, path: str, **_: Any) -> bytes:
        container = path.split("/")[2]
        self.asked.append(container)
        called = self.called[container]
        if self.errors:
            raise self.errors.pop(0)
        if container in self.gates:
            await self.gates[container].wait()
        networks = {"tulle": {"IPAddress": ADDRESSES[container], "Aliases": ["a1b2c3d4e5f6", "alias"]}}
        state = {"Health": {"Status": self.health}} if self.health else {}
        settings = {"Networks": networks}
        said = {"Id": container, "Name": f"/{called}", "State": state, "NetworkSettings": settings}
        return json.dumps(said).encode()

    async def containers(self) -> list[Summary]:
        self.lists += 1
        return [Summary(id=one, state="running") for one in ADDRESSES]


class FakeNames:
    """The names of the daemon, and who holds which address."""

    domain = "tulle.internal."

    def __init__(self) -> None:
        self.known: dict[str, set[str]] = {}
        self.ends_after: str | None = None
        """The name during whose write Docker releases the address."""

    def is_used(self, address: IPv4Address, ident: str) -> bool:
        return self.ends_after not in self.known.get(ident, ())

    def holder(self, address: IPv4Address) -> str | None:
        return self.held().get(address)

    def held(self) -> dict[IPv4Address, str]:
        return {IPv4Address(address): container for container, address in ADDRESSES.items()}

    async def remove(self, request: NameRequest) -> int:
        if request.hostname is not None:
            there = self.known[str(request.container)]
            there -= {one for one in there if complete(one, self.domain) == request.hostname}
            return 1
        return len(self.known.pop(str(request.container), ()))

    def records_of(self, container: str) -> list[tuple[str, IPv4Address]]:
        address = IPv4Address(ADDRESSES.get(container, "10.32.0.9"))
        return [(complete(name, self.domain), address) for name in self.known.get(container, ())]

    def holders(self) -> set[str]:
        return set(self.known)

    async def add(self, container: str, hostname: str, addresses: Sequence[IPv4Address]) -> None:
        self.known.setdefault(container, set()).add(hostname)


@pytest.fixture
def engine() -> FakeEngine:
    return FakeEngine()


@pytest.fixture
def daemon() -> FakeNames:
    return FakeNames()


@pytest.fixture
def watched(engine: Any, daemon: Any, monkeypatch: pytest.MonkeyPatch) -> EndpointNames:
    monkeypatch.setattr(checks, "SOON", 0)
    containers: Any = SimpleNamespace(names=daemon, ports=AsyncMock())
    return EndpointNames(engine, containers, daemon)


def look_at(watched: EndpointNames, *containers: str) -> None:
    watched.on_resync([Summary(id=one, state="running") for one in containers])


async def reconciled(watched: EndpointNames) -> None:
    await until(lambda: not watched._rechecks._tasks)


async def until(holds: Callable[[], object]) -> None:
    """Let the loop turn until something is so."""
    for _ in range(1000):
        if holds():
            return
        await asyncio.sleep(0)
    raise AssertionError("it never came to that")


async def test_no_answer_in_time_is_asked_for_again(
    watched: EndpointNames, engine: FakeEngine, daemon: FakeNames
) -> None:
    engine.errors = [EngineUnreachable("/docker.sock", "busy"), EngineUnreachable("/docker.sock", "busy")]
    look_at(watched, "first")
    await reconciled(watched)
    assert engine.asked == ["first"] * 3
    assert daemon.known == {"first": {"web", "alias"}}


async def test_what_is_not_there_is_not_asked_for_again(
    watched: EndpointNames, engine: FakeEngine, daemon: FakeNames
) -> None:
    engine.errors = [EngineRefused("no such container", 404)]
    look_at(watched, "first")
    await reconciled(watched)
    assert (engine.asked, daemon.known) == (["first"], {})


async def test_one_that_is_being_started_holds_up_no_other(
    watched: EndpointNames, engine: FakeEngine, daemon: FakeNames
) -> None:
    engine.gates["first"] = asyncio.Event()
    look_at(watched, "first", "second")
    await until(lambda: "second" in daemon.known)
    assert "first" not in daemon.known
    engine.gates["first"].set()
    await reconciled(watched)
    assert daemon.known == {"first": {"web", "alias"}, "second": {"db", "alias"}}


async def test_a_container_is_looked_at_again_only_when_the_first_look_is_over(
    watched: EndpointNames, engine: FakeEngine, daemon: FakeNames
) -> None:
    gate = engine.gates["first"] = asyncio.Event()
    look_at(watched, "first")
    await until(lambda: engine.asked)
    engine.called["first"] = "renamed"
    look_at(watched, "first")
    for _ in range(10):
        await asyncio.sleep(0)
    assert engine.asked == ["first"]
    gate.set()
    await reconciled(watched)
    assert engine.asked == ["first"] * 2
    assert daemon.known == {"first": {"renamed", "alias"}}


async def test_stopping_does_not_wait_for_the_engine(watched: EndpointNames, engine: FakeEngine) -> None:
    engine.gates["first"] = asyncio.Event()
    look_at(watched, "first")
    await until(lambda: engine.asked)
    await watched.stop()
    await reconciled(watched)


async def test_a_name_that_was_lost_comes_again(
    watched: EndpointNames, engine: FakeEngine, daemon: FakeNames
) -> None:
    look_at(watched, "first", "second")
    await reconciled(watched)
    del daemon.known["first"]
    await watched.repair([IPv4Address(address) for address in ADDRESSES.values()])
    await reconciled(watched)
    assert (sorted(engine.asked), engine.lists) == (["first", "first", "second"], 0)
    assert daemon.known == {"first": {"web", "alias"}, "second": {"db", "alias"}}


async def test_a_container_that_was_never_heard_of_gets_its_name(
    watched: EndpointNames, engine: FakeEngine, daemon: FakeNames
) -> None:
    await watched.repair([IPv4Address(ADDRESSES["first"])])
    await reconciled(watched)
    assert engine.lists == 1
    assert daemon.known["first"] == {"web", "alias"}


async def test_names_without_an_address_are_removed(watched: EndpointNames, daemon: FakeNames) -> None:
    daemon.known = {"docker:ended": {"web"}, "netns:web": {"web"}, "first": {"web"}, "second": {"db"}}
    await watched.repair([])
    assert daemon.known.keys() == {"netns:web", "first", "second"}


async def test_nothing_is_asked_where_all_have_names(
    watched: EndpointNames, engine: FakeEngine, daemon: FakeNames
) -> None:
    look_at(watched, "first")
    await reconciled(watched)
    await watched.repair([IPv4Address(ADDRESSES["first"]), IPv4Address("10.32.9.9")])
    await reconciled(watched)
    assert (engine.asked, engine.lists) == (["first"], 0)


def test_names_with_dots_belong_to_the_domain() -> None:
    found = Inspected("0" * 64, "/web.1", State(), Config(hostname="db.example.org"))
    place = EndpointSettings(address="10.32.0.1", aliases=["v1.web", "b.tulle.internal"])
    assert names.names_of(found, place, "tulle.internal.") == [
        "web.1.tulle.internal.",
        "v1.web.tulle.internal.",
        "b.tulle.internal",
        "db.example.org",
    ]


async def test_who_is_unhealthy_is_called_otherwise(
    watched: EndpointNames, engine: FakeEngine, daemon: FakeNames
) -> None:
    for health, known in (
        ("starting", {"_unhealthy.web.tulle.internal.", "_unhealthy.alias.tulle.internal."}),
        ("healthy", {"web", "alias"}),
        ("unhealthy", {"_unhealthy.web.tulle.internal.", "_unhealthy.alias.tulle.internal."}),
        ("healthy", {"web", "alias"}),
    ):
        engine.health = health
        watched.on_event(Event("container", f"health_status: {health}", Actor("first")))
        await reconciled(watched)
        assert daemon.known == {"first": known}


@pytest.mark.parametrize(
    "event",
    [
        Event("container", "start", Actor("first")),
        Event("container", "rename", Actor("first")),
        Event("network", "connect", Actor("net", {"container": "first"})),
    ],
)
async def test_each_event_alone_is_enough(watched: EndpointNames, daemon: FakeNames, event: Event) -> None:
    watched.on_event(event)
    await reconciled(watched)
    assert daemon.known == {"first": {"web", "alias"}}


def test_a_container_with_a_health_check_is_not_ready_before_it_has_begun() -> None:
    for test, ready in ((["CMD", "true"], False), (["NONE"], True), ([], True), (None, True)):
        config = Config(healthcheck=HealthCheck(test))
        assert Inspected("0" * 64, "/web", State(), config).ready is ready


async def test_names_on_an_isolated_network_are_under_its_label(engine: Any, daemon: Any) -> None:
    containers: Any = SimpleNamespace(names=daemon, ports=AsyncMock())
    watched = EndpointNames(engine, containers, daemon, lambda network: "shop")
    look_at(watched, "first")
    await reconciled(watched)
    assert daemon.known == {"first": {"web.shop.tulle.internal.", "alias.shop.tulle.internal."}}


async def test_a_container_that_ends_meanwhile_gets_no_more_names(
    watched: EndpointNames, daemon: FakeNames
) -> None:
    daemon.ends_after = "web"
    look_at(watched, "first")
    await reconciled(watched)
    assert "alias" not in daemon.known["first"]
