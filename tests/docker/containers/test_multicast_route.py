"""A container on several networks sends multicast where it does on bridges: with its default route."""

import re
from collections.abc import Generator

import pytest

from lab import Lab, wait_until
from lab.engines import Engine, joined_engines

DRIVERS = "bridge", "tulle"


@pytest.fixture(scope="module")
def engine() -> Generator[Engine]:
    with Lab() as lab:
        (engine,) = joined_engines(lab, 1)
        for driver in DRIVERS:
            for name, *options in (("back",), ("front",), ("inner", "--internal")):
                engine.docker("network", "create", "-d", driver, *options, f"{driver}-{name}")
        yield engine


@pytest.mark.parametrize("ports", [(), ("-p", "80")], ids=["plain", "ports"])
@pytest.mark.parametrize("driver", DRIVERS)
def test_multicast_follows_the_default_route(engine: Engine, driver: str, ports: tuple[str, ...]) -> None:
    container = engine.run(f"{driver}{len(ports)}", options=["--network", f"{driver}-inner", *ports])

    def wait_multicast_on(name: str) -> None:
        address = engine.inspect(container)["NetworkSettings"]["Networks"][f"{driver}-{name}"]["IPAddress"]
        route = "ip", "route", "get", "228.8.8.8"
        wait_until(lambda: re.findall(r"src (\S+)", engine.inside(container, *route)) == [address], what=name)

    for action, name, expected in (
        ("connect", "front", "front"),
        ("connect", "back", "back"),
        ("disconnect", "back", "front"),
    ):
        engine.docker("network", action, f"{driver}-{name}", container)
        wait_multicast_on(expected)
