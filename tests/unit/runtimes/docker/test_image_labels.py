"""The containers of an image share one request for its labels."""

from unittest.mock import AsyncMock

import pytest

from testlib.stand_ins import UNUSED
from tulle.core.containers.inventory import Inventory
from tulle.networks.endpoints import Endpoints
from tulle.runtimes.docker.client import Config, EngineRefused, Image, Inspected, State
from tulle.runtimes.docker.inventory import DockerInventory


async def test_each_image_is_read_once() -> None:
    config = Config(labels={"tulle.publish": "80"})
    images = {"/images/plain/json": Image(), "/images/labelled/json": Image(config)}
    engine, inventory = AsyncMock(), Inventory(Endpoints())
    engine.get.side_effect = lambda path, _kind: images[path]
    writer = DockerInventory(engine, inventory, UNUSED)
    for name, image in zip("abcd", ["plain", "labelled"] * 2, strict=True):
        engine.find.return_value = Inspected(name, f"/{name}", State(), config, image=image)
        await writer._check(name)
    assert [container.name for container in inventory if container.labels.own] == ["a", "c"]
    assert engine.get.await_count == 2


@pytest.mark.parametrize(("status", "is_repeated"), [(500, True), (404, False)])
async def test_an_unreadable_image_is_read_again(status: int, is_repeated: bool) -> None:
    engine = AsyncMock()
    engine.get.side_effect = EngineRefused("no", status)
    config = Config(labels={"tulle.publish": "80"})
    engine.find.return_value = Inspected("web", "/web", State(pid=1), config)
    assert bool(await DockerInventory(engine, Inventory(Endpoints()), UNUSED)._check("web")) is is_repeated
