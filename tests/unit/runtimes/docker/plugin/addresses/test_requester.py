"""An address goes to a successor only if no other container can be the one that asks."""

import asyncio
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock, patch

import msgspec
import pytest

from tulle.core.containers.inventory import ContainerInfo, Interface, Inventory, Runtime
from tulle.networks.endpoints import DOCKER_NETWORK, Container, Endpoint, Endpoints
from tulle.networks.network import Network
from tulle.runtimes.docker.client import DockerClient, EndpointSettings, Info, NetworkSettings, Summary
from tulle.runtimes.docker.plugin.addresses import requester
from tulle.runtimes.docker.plugin.addresses.former_addresses import Holder
from tulle.runtimes.docker.plugin.addresses.requester import Requester

SHOP = Network(name="shop", subnet="10.9.0.0/24")
WEB = Holder(address=1, network_id=SHOP.id, container_id="old", name="web")
DB = Holder(address=2, network_id=SHOP.id, container_id="older", name="db")


def container(name: str, network: str = "shop", state: str = "created") -> Summary:
    settings = NetworkSettings({network: EndpointSettings()})
    return Summary(name, [f"/{name}"], state=state, network_settings=settings)


def mount(root: Path, store: str, container_ids: set[str]) -> Info:
    for ident in container_ids:
        if store == "containerd":
            (root / "rootfs" / store / ident).mkdir(parents=True)
        else:
            (root / store / f"layer-{ident}/merged").mkdir(parents=True)
            (layer := root / "image" / store / "layerdb/mounts" / ident).mkdir(parents=True)
            (layer / "mount-id").write_text(f"layer-{ident}")
    status = [["driver-type", f"io.{store}.snapshotter.v1"]]
    return Info(docker_root_dir=str(root), driver=store, driver_status=status)


class Engine:
    """It has the new containers ``web`` and ``db``. Inspections of the ``locked`` ones never finish."""

    def __init__(self, locked: list[Summary]) -> None:
        self.locked = {summary.id for summary in locked}
        self.all = {summary.id: summary for summary in (container("web"), container("db"), *locked)}

    async def containers(self) -> list[Summary]:
        return list(self.all.values())

    async def containers_among(self, container_ids: set[str]) -> list[Summary]:
        return [self.all[ident] for ident in container_ids]

    async def startable_containers(self, name: str = "") -> list[Summary]:
        return [summary for summary in self.all.values() if not summary.alive]

    async def request(self, method: str, path: str) -> None:
        if path.split("/")[2] in self.locked:
            await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("locked", "expected"),
    [
        ([container("db")], DB),
        ([container("guest")], None),
        ([container("web"), container("db")], None),
        ([container("web"), container("guest")], None),
        ([container("web"), container("guest", "shop.tulle")], None),
        ([container("web"), container("guest", "0123abcd")], None),
        ([container("web"), container("guest", "blog", "running")], None),
        ([container("web"), container("guest", "blog")], WEB),
    ],
)
@pytest.mark.parametrize("store", ["unknown", "overlay2", "containerd"])
async def test_the_requesting_container_is_identified(
    locked: list[Summary],
    expected: Holder | None,
    store: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(requester, "AMBIGUITY_TIMEOUT", 0.001)
    monkeypatch.setattr(requester, "LOCKED_AFTER", 0.001)
    if expected is None:
        monkeypatch.setattr(requester, "TIMEOUT", 0.1)
    endpoints = Endpoints()
    finder = Requester(cast(Any, Engine(locked)), Inventory(endpoints), endpoints, lambda: True)
    finder.engine_info = mount(tmp_path, store, {summary.id for summary in locked})
    assert await finder.predecessor(SHOP, [WEB, DB]) == expected


@pytest.mark.parametrize("store", ["overlay2", "containerd"])
async def test_containers_that_start_together_are_not_inspected(store: str, tmp_path: Path) -> None:
    spy, endpoints = Mock(wraps=Engine([container("web"), container("db")])), Endpoints()
    finder = Requester(spy, Inventory(endpoints), endpoints, lambda: True)
    finder.engine_info = mount(tmp_path, store, {"web", "db"})
    assert await finder.predecessor(SHOP, [WEB, DB]) is None
    spy.request.assert_not_called()


async def test_many_returning_services_take_no_request(tmp_path: Path) -> None:
    names = "web", "db", "mail"
    holders = [Holder(address=1, network_id=SHOP.id, container_id=name, name=name) for name in names]
    engine, endpoints = Mock(DockerClient), Endpoints()
    finder = Requester(engine, Inventory(endpoints), endpoints, lambda: True)
    finder.engine_info = mount(tmp_path, "containerd", set(names))
    assert await finder.predecessor(SHOP, holders) is None
    assert engine.method_calls == []


async def test_a_start_on_a_recreated_network_takes_no_request() -> None:
    engine, endpoints = Mock(DockerClient), Endpoints()
    finder = Requester(engine, Inventory(endpoints), endpoints, lambda: True)
    assert await finder.predecessor(SHOP, [msgspec.structs.replace(WEB, is_expired=True)]) is None
    assert engine.method_calls == []


@pytest.mark.parametrize("store", ["overlay2", "containerd"])
async def test_a_start_in_a_large_project_takes_one_short_list(store: str, tmp_path: Path) -> None:
    names = [f"{number}-web" for number in range(100)]
    holders = [Holder(address=1, network_id=SHOP.id, container_id="", name=name) for name in names]
    engine, endpoints = Engine([container(names[-1])]), Endpoints()
    engine.all |= {name: container(name) for name in names}
    inventory, spy = Inventory(endpoints), Mock(wraps=engine)
    for name in names[:50]:
        endpoints.put(Endpoint(Container("", name, name), SHOP, (), "", "", name, 1, DOCKER_NETWORK))
        inventory.put(ContainerInfo(id=name, runtime=Runtime.DOCKER, interfaces=(Interface(veth=name),)))
    finder = Requester(spy, inventory, endpoints, lambda: True)
    finder.engine_info = mount(tmp_path, store, {*names[:50], names[-1]})
    assert await finder.predecessor(SHOP, holders) == holders[-1]
    assert spy.method_calls == [("containers_among", ({names[-1]},), {})]


@pytest.mark.parametrize(("count", "is_filtered"), [(256, True), (257, False)])
async def test_too_many_ids_for_a_url_take_the_full_list(
    count: int, is_filtered: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requester, "TIMEOUT", None)
    engine, endpoints = Engine([container("db")]), Endpoints()
    others = [f"other{number}" for number in range(count - 1)]
    engine.all |= {name: container(name, "blog", "running") for name in others}
    spy = Mock(wraps=engine)
    finder = Requester(spy, Inventory(endpoints), endpoints, lambda: True)
    finder.engine_info = mount(tmp_path, "containerd", {"db", *others})
    assert await finder.predecessor(SHOP, [WEB, DB]) == DB
    assert (spy.containers_among.called, spy.containers.called) == (is_filtered, not is_filtered)


async def test_containers_that_run_on_the_network_are_not_inspected() -> None:
    engine, endpoints = Engine([container("web")]), Endpoints()
    for name, endpoint_id in ("connected", "a" * 12), ("disconnected", "b" * 12):
        settings = NetworkSettings({"shop": EndpointSettings(endpoint=endpoint_id)})
        engine.all[name] = Summary(name, state="running", network_settings=settings)
    endpoints.put(Endpoint(Container("", "", ""), SHOP, (), "", "", "te" + "a" * 12, 1, DOCKER_NETWORK))
    finder = Requester(cast(Any, engine), Inventory(endpoints), endpoints, lambda: True)
    with patch.object(engine, "request", wraps=engine.request) as request:
        assert await finder.predecessor(SHOP, [WEB]) == WEB
    assert {call.args[1].split("/")[2] for call in request.call_args_list} == {"web", "db", "disconnected"}


async def test_the_containers_of_a_starting_engine_are_not_held_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requester, "TIMEOUT", None)
    engine, endpoints = Engine([]), Endpoints()
    monkeypatch.setattr(engine, "startable_containers", lambda name="": asyncio.Event().wait())
    finder = Requester(cast(Any, engine), Inventory(endpoints), endpoints, lambda: False)
    assert await asyncio.wait_for(finder.predecessor(SHOP, [WEB]), 30) is None


@pytest.mark.parametrize(("name", "expected"), [("web", WEB), ("db", DB), ("guest", None), ("runs", None)])
async def test_an_engine_that_tells_the_name_needs_no_guess(name: str, expected: Holder | None) -> None:
    """As in ``docker compose restart``, all containers start concurrently."""
    engine = Engine([*map(container, ("web", "db", "guest")), container("runs", state="running")])
    endpoints = Endpoints()
    finder = Requester(cast(Any, engine), Inventory(endpoints), endpoints, lambda: True)
    assert await finder.predecessor(SHOP, [WEB, DB], name) == expected


async def test_only_the_first_request_of_a_group_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requester, "AMBIGUITY_TIMEOUT", 0.001)
    engine, endpoints = Engine([]), Endpoints()
    has_started = {name: asyncio.Event() for name in engine.all}
    inspected = []

    async def inspect(_method: str, path: str) -> None:
        inspected.append(path.split("/")[2])
        await has_started[inspected[-1]].wait()

    monkeypatch.setattr(engine, "request", inspect)
    finder = Requester(cast(Any, engine), Inventory(endpoints), endpoints, lambda: True)
    for _ in range(3):
        assert await finder.predecessor(SHOP, [WEB, DB]) is None
    assert sorted(inspected) == ["db", "web"]
    has_started["web"].set()
    for _ in range(3):  # its inspection ends
        await asyncio.sleep(0)
    assert await finder.predecessor(SHOP, [WEB, DB]) == DB
    has_started["db"].set()
