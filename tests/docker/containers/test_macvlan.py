"""A container on its project's network and on a macvlan network, as Home Assistant and Pi-hole often are."""

from collections.abc import Generator

import pytest

from lab import Lab, wait_until
from lab.engines import IMAGE, Engine, joined_engines

DRIVERS = "bridge", "tulle"
LAN = "--subnet=10.99.0.0/24", "--gateway=10.99.0.53", "--ip-range=10.99.0.200/29"
FROM_LAN = " src 10.99.0.20"
MULTICAST_ROUTE = "ip route get 224.0.0.251"


@pytest.fixture(scope="module")
def shared_engine() -> Generator[Engine]:
    with Lab() as lab:
        (engine,) = joined_engines(lab, 1)
        engine.docker("network", "create", "--driver=macvlan", "--opt=parent=eth0", *LAN, "lan")
        for driver in DRIVERS:
            for project in ("home", "smart"):  # before and after "lan", which decides about the default route
                engine.docker("network", "create", "--driver", driver, f"{project}-{driver}")
        yield engine


@pytest.fixture
def engine(shared_engine: Engine) -> Generator[Engine]:
    yield shared_engine
    shared_engine.docker("rm", "--force", "hub")


def start(engine: Engine, network: str, *options: str) -> None:
    """The container prints its multicast route first, when an application would join its groups."""
    script = f"{MULTICAST_ROUTE}; mkdir /w; echo here >/w/index.html; exec httpd -f -h /w"
    engine.docker("create", "--name=hub", "--network", network, *options, IMAGE, "sh", "-c", script)
    engine.docker("network", "connect", "lan", "hub")
    engine.docker("start", "hub")


@pytest.mark.parametrize(("project", "uses_lan"), [("home", False), ("smart", True)])
@pytest.mark.parametrize("driver", DRIVERS)
def test_multicast_follows_the_default_route(
    engine: Engine, driver: str, project: str, uses_lan: bool
) -> None:
    start(engine, f"{project}-{driver}")
    wait_until(lambda: (FROM_LAN in engine.inside("hub", *MULTICAST_ROUTE.split())) == uses_lan)
    if int(engine.api("GET", "/version")[1]["Version"].partition(".")[0]) >= 28:  # older ones do not wait
        assert (FROM_LAN in wait_until(lambda: engine.docker("logs", "hub").stdout)) == uses_lan


def test_multicast_moves_to_a_macvlan_network_that_is_connected_later(engine: Engine) -> None:
    engine.run("hub", options=["--network", "smart-tulle"])
    engine.docker("network", "connect", "lan", "hub")
    wait_until(lambda: FROM_LAN in engine.inside("hub", *MULTICAST_ROUTE.split()))
    engine.docker("network", "disconnect", "lan", "hub")
    wait_until(lambda: " dev eth0 " in engine.inside("hub", *MULTICAST_ROUTE.split()))


def test_ports_that_a_bridge_would_publish_are_reported_with_a_working_remedy(engine: Engine) -> None:
    def answers() -> bool:
        request = "curl", "--noproxy", "*", "-sm2", "http://127.0.0.1:8080/"
        return engine.host.run(*request, check=False).stdout == "here\n"

    start(engine, "home-bridge", "--publish=8080:80")
    wait_until(answers)
    engine.docker("rm", "--force", "hub")
    start(engine, "home-tulle", "--publish=8080:80")
    wait_until(lambda: "`ports` of hub has no effect" in engine.host.view("status"))
    assert "the label tulle.publish" in engine.host.view("status")
    engine.docker("rm", "--force", "hub")
    start(engine, "home-tulle", "--label=tulle.publish=8080:80")
    wait_until(answers)
    assert "has no effect" not in engine.host.view("status")
