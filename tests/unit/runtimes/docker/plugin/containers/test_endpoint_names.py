"""Names of containers on the plugin's networks: the inventory asks Docker after each event, until it
answers."""

import asyncio
import json
from collections.abc import Callable
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest
from core.containers.records_rig import DOMAIN, RecordsRig

from testlib.stand_ins import async_returning
from tulle.core.containers.inventory import Inventory
from tulle.host.concurrency import checks
from tulle.networks.endpoints import DOCKER_NETWORK, Endpoint
from tulle.networks.mac_address import isolated_mac
from tulle.networks.network import SHARED, Network
from tulle.resources.labels import Labels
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
    NetworkSettings,
    State,
    Summary,
)
from tulle.runtimes.docker.inventory import DockerInventory, describe
from tulle.runtimes.docker.plugin.containers import endpoint_names as names
from tulle.runtimes.docker.plugin.containers.endpoint_names import EndpointNames
from tulle.runtimes.docker.plugin.network_driver import NOBODY
from tulle.runtimes.docker.plugin.protocol.plugin_messages import veth_of

ADDRESSES = {"first": "10.32.0.1", "second": "10.32.0.2"}
ENDPOINT_IDS = {"first": "1" * 64, "second": "2" * 64}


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
        if path == "/volumes":
            return b'{"Volumes": []}'
        container = path.split("/")[2]
        self.asked.append(container)
        called = self.called[container]
        if self.errors:
            raise self.errors.pop(0)
        if container in self.gates:
            await self.gates[container].wait()
        place = {"IPAddress": ADDRESSES[container], "Aliases": ["alias"], "NetworkID": "net"}
        networks = {"tulle": place | {"EndpointID": ENDPOINT_IDS[container]}}
        state = {"Pid": 7, "Health": {"Status": self.health}}
        settings = {"Networks": networks}
        said = {"Id": container, "Name": f"/{called}", "State": state, "NetworkSettings": settings}
        return json.dumps(said).encode()

    async def containers(self) -> list[Summary]:
        self.lists += 1
        return [Summary(id=one, state="running") for one in ADDRESSES]


class FakeNames:
    """The names of the daemon, and who holds which address."""

    def __init__(self) -> None:
        self.rig = RecordsRig()
        self.rig.runner.saved = async_returning(None)
        self.networks: dict[str, object] = {}
        """The Docker networks with tulle's driver. Without any, the containers only use its IPAM driver."""
        self.released = False
        """Whether Docker has released the addresses."""

    @property
    def known(self) -> dict[str, set[str]]:
        return {holder: self.rig.names_of(holder) for holder in self.rig.names.holders()}

    def is_used(self, address: IPv4Address, ident: str) -> bool:
        return not self.released

    def holder(self, address: IPv4Address) -> str | None:
        return self.held().get(address)

    def held(self) -> dict[IPv4Address, str]:
        return {IPv4Address(address): container for container, address in ADDRESSES.items()}


@pytest.fixture
def engine() -> FakeEngine:
    return FakeEngine()


@pytest.fixture
def daemon() -> FakeNames:
    return FakeNames()


class Watched(NamedTuple):
    inventory: Inventory
    writer: DockerInventory
    names: EndpointNames


def watch(engine: Any, daemon: Any) -> Watched:
    rig = daemon.rig
    writer = DockerInventory(engine, rig.inventory, async_returning(True))
    networks = SimpleNamespace(find=daemon.networks.get)
    return Watched(
        rig.inventory, writer, EndpointNames(engine, rig.containers, networks, daemon, writer.refresh)
    )


@pytest.fixture
def watched(engine: Any, daemon: Any, monkeypatch: pytest.MonkeyPatch) -> Watched:
    monkeypatch.setattr(checks, "RETRY_DELAY", 0)
    return watch(engine, daemon)


def look_at(watched: Watched, *containers: str) -> None:
    for container in containers:
        watched.writer.refresh(container)


async def reconciled(watched: Watched) -> None:
    await until(lambda: not watched.writer._rechecks._tasks)


async def until(holds: Callable[[], object]) -> None:
    """Wait until something is so, which may need a thread to finish."""
    async with asyncio.timeout(30):
        while not holds():  # noqa: ASYNC110
            await asyncio.sleep(0)


async def test_a_timed_out_inspection_is_repeated(
    watched: Watched, engine: FakeEngine, daemon: FakeNames
) -> None:
    engine.errors = [EngineUnreachable("/docker.sock", "busy"), EngineUnreachable("/docker.sock", "busy")]
    look_at(watched, "first")
    await reconciled(watched)
    assert engine.asked == ["first"] * 3
    assert daemon.known == {"first": {"web", "alias"}}


async def test_a_missing_container_is_not_inspected_again(
    watched: Watched, engine: FakeEngine, daemon: FakeNames
) -> None:
    engine.errors = [EngineRefused("no such container", 404)]
    look_at(watched, "first")
    await reconciled(watched)
    assert (engine.asked, daemon.known) == (["first"], {})


async def test_a_starting_container_delays_no_other(
    watched: Watched, engine: FakeEngine, daemon: FakeNames
) -> None:
    engine.gates["first"] = asyncio.Event()
    look_at(watched, "first", "second")
    await until(lambda: "second" in daemon.known)
    assert "first" not in daemon.known
    engine.gates["first"].set()
    await reconciled(watched)
    assert daemon.known == {"first": {"web", "alias"}, "second": {"db", "alias"}}


async def test_a_container_is_inspected_again_only_after_the_first_inspection(
    watched: Watched, engine: FakeEngine, daemon: FakeNames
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


async def test_stopping_does_not_wait_for_the_engine(watched: Watched, engine: FakeEngine) -> None:
    engine.gates["first"] = asyncio.Event()
    look_at(watched, "first")
    await until(lambda: engine.asked)
    await watched.writer.stop()
    await reconciled(watched)


async def test_a_lost_name_is_restored(watched: Watched, engine: FakeEngine, daemon: FakeNames) -> None:
    look_at(watched, "first", "second")
    await reconciled(watched)
    daemon.rig.names.container_gone("first")
    await watched.names.repair([IPv4Address(address) for address in ADDRESSES.values()])
    await reconciled(watched)
    assert (sorted(engine.asked), engine.lists) == (["first", "first", "second"], 0)
    assert daemon.known == {"first": {"web", "alias"}, "second": {"db", "alias"}}


async def test_a_container_that_was_never_heard_of_gets_its_name(
    watched: Watched, engine: FakeEngine, daemon: FakeNames
) -> None:
    await watched.names.repair([IPv4Address(ADDRESSES["first"])])
    await reconciled(watched)
    assert engine.lists == 1
    assert daemon.known["first"] == {"web", "alias"}


async def test_names_without_an_address_are_removed(watched: Watched, daemon: FakeNames) -> None:
    for holder in ("docker:ended", "netns:web", "first", "second"):
        daemon.rig.names.put(holder, "web", [IPv4Address("10.32.0.9")])
    await watched.names.repair([])
    assert daemon.known.keys() == {"netns:web", "first", "second"}


async def test_nothing_is_inspected_if_all_containers_have_names(
    watched: Watched, engine: FakeEngine, daemon: FakeNames
) -> None:
    look_at(watched, "first")
    await reconciled(watched)
    await watched.names.repair([IPv4Address(ADDRESSES["first"]), IPv4Address("10.32.9.9")])
    await reconciled(watched)
    assert (engine.asked, engine.lists) == (["first"], 0)


def test_names_with_dots_belong_to_the_domain() -> None:
    place = EndpointSettings(address="10.32.0.1", aliases=["v1.web", "b.tulle.internal"])
    config, networks = Config(hostname="db.example.org"), NetworkSettings({"tulle": place})
    container = describe(Inspected("0" * 64, "/web.1", State(), config, network_settings=networks), Labels())
    found = names.names_of(container, container.interfaces[0], DOMAIN, DOMAIN)
    assert found == ("web.1", "v1.web", "b", "db.example.org", "0" * 12)


@pytest.mark.parametrize(
    ("domainname", "more"), [("example.org", []), ("tulle.internal", ["db.tulle.internal."])]
)
def test_the_names_on_an_isolated_network_are_those_of_a_bridge(domainname: str, more: list[str]) -> None:
    config = Config(hostname="db", domainname=domainname)
    networks = NetworkSettings({"shop": EndpointSettings(address="10.1.0.1", aliases=["sql"])})
    container = describe(
        Inspected("a" * 64, "/shop-db-1", State(), config, network_settings=networks), Labels()
    )
    found = names.names_of(container, container.interfaces[0], DOMAIN, f"shop.{DOMAIN}")
    assert found == ("shop-db-1", "sql", "db", "a" * 12, *more)


@pytest.mark.parametrize(("hostname", "more"), [("a" * 12, []), ("b827eb0a1b2c", ["b827eb0a1b2c"])])
def test_names_that_look_like_the_id_of_another_container_resolve(hostname: str, more: list[str]) -> None:
    networks = NetworkSettings({"tulle": EndpointSettings(address="10.32.0.1", aliases=["a" * 12, "c" * 12])})
    found = Inspected("a" * 64, "/web", State(), Config(hostname=hostname), network_settings=networks)
    container = describe(found, Labels())
    assert names.names_of(container, container.interfaces[0], DOMAIN, DOMAIN) == (
        "web",
        "c" * 12,
        *more,
        "a" * 12,
    )
    assert container.hostname == "", "replicas whose host names were copied are not members with own names"


async def test_only_a_healthy_container_is_ready(watched: Watched, engine: FakeEngine) -> None:
    for health in ("starting", "healthy", "unhealthy", "healthy"):
        engine.health = health
        watched.writer.on_event(Event("container", f"health_status: {health}", Actor("first")))
        await reconciled(watched)
        assert [container.ready for container in watched.inventory] == [health == "healthy"]


@pytest.mark.parametrize(("signal", "is_ready"), [("15", False), ("1", True), ("10", True)])
async def test_only_a_stop_signal_ends_readiness(watched: Watched, signal: str, is_ready: bool) -> None:
    watched.writer.on_event(Event("container", "kill", Actor("first", {"signal": signal})))
    await until(lambda: watched.inventory.get("first"))
    assert [container.ready for container in watched.inventory] == [is_ready]
    watched.writer.on_event(Event("container", "start", Actor("first")))
    await reconciled(watched)
    assert [container.ready for container in watched.inventory] == [True]


async def test_name_and_image_follow_the_list_and_the_events(watched: Watched, engine: FakeEngine) -> None:
    watched.writer.on_resync([Summary(id="first", names=["/old"], image="nginx")])
    assert [(container.name, container.image) for container in watched.inventory] == [("old", "nginx")]
    watched.writer.on_event(Event("container", "rename", Actor("first")))
    await reconciled(watched)
    assert [container.name for container in watched.inventory] == ["web"]
    engine.errors = [EngineRefused("no such container", 404)]
    watched.writer.on_event(Event("container", "destroy", Actor("first")))
    await reconciled(watched)
    assert list(watched.inventory) == []


@pytest.mark.parametrize(
    "event",
    [
        Event("container", "start", Actor("first")),
        Event("container", "rename", Actor("first")),
        Event("network", "connect", Actor("net", {"container": "first"})),
    ],
)
async def test_each_event_alone_is_enough(watched: Watched, daemon: FakeNames, event: Event) -> None:
    watched.writer.on_event(event)
    await reconciled(watched)
    assert daemon.known == {"first": {"web", "alias"}}


def test_a_container_with_a_health_check_is_not_ready_before_it_has_begun() -> None:
    for test, ready in ((["CMD", "true"], False), (["NONE"], True), ([], True), (None, True)):
        config = Config(healthcheck=HealthCheck(test))
        assert Inspected("0" * 64, "/web", State(), config).ready is ready


async def test_names_on_an_isolated_network_are_under_its_label(engine: Any, daemon: Any) -> None:
    """Even if Docker describes the container before the network is known again, after the state was lost."""
    address, endpoints = IPv4Interface(ADDRESSES["first"]), daemon.rig.veths.endpoints
    port, mac = veth_of(ENDPOINT_IDS["first"]), isolated_mac(7, address.ip)
    endpoint = Endpoint(NOBODY, SHARED, (address,), mac, "", port, 5, DOCKER_NETWORK)
    endpoints.put(endpoint)
    watched = watch(engine, daemon)
    look_at(watched, "first")
    await reconciled(watched)
    assert daemon.known == {}
    endpoints.put(replace(endpoint, network=Network(name="shop", subnet="10.32.0.0/24")))
    await watched.names.repair([address.ip])
    await reconciled(watched)
    assert daemon.known == {"first": {"web.shop", "alias.shop"}}


async def test_a_container_that_exits_meanwhile_gets_no_more_names(
    watched: Watched, daemon: FakeNames
) -> None:
    daemon.released = True
    look_at(watched, "first")
    await reconciled(watched)
    assert daemon.known == {}


async def test_a_container_on_a_bridge_does_not_name_a_container_with_its_address(
    engine: Any, daemon: Any
) -> None:
    address, endpoints = IPv4Interface(ADDRESSES["first"]), daemon.rig.veths.endpoints
    shop, veth = Network(name="shop", subnet="10.32.0.0/24"), veth_of(ENDPOINT_IDS["second"])
    endpoints.put(
        Endpoint(NOBODY, shop, (address,), isolated_mac(7, address.ip), "", veth, 5, DOCKER_NETWORK)
    )
    watched = watch(engine, daemon)
    look_at(watched, "first")
    await reconciled(watched)
    assert daemon.known == {}


async def test_an_exiting_container_gets_no_names_on_the_shared_network(engine: Any, daemon: Any) -> None:
    """Docker removes the endpoint before it releases the address, and before it reports the exit."""
    address, veth = IPv4Interface(ADDRESSES["first"]), veth_of(ENDPOINT_IDS["first"])
    shop, daemon.networks["net"] = Network(name="shop", subnet="10.32.0.0/24"), object()
    daemon.rig.put(
        Endpoint(NOBODY, shop, (address,), isolated_mac(7, address.ip), "", veth, 5, DOCKER_NETWORK)
    )
    watched = watch(engine, daemon)
    look_at(watched, "first")
    await reconciled(watched)
    daemon.rig.records.endpoint_changed(daemon.rig.veths.endpoints.remove(veth))
    assert daemon.known == {"first": {"web.shop", "alias.shop"}}
    assert not daemon.rig.record("first").runs
