"""A project keeps one network through stopped daemons, prunes and changes, in the README's cluster."""

import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor

import pytest
from compose_project import Project, program  # noqa: F401

from lab import Lab, wait_until
from lab.engines import Engine, joined_engines
from tulle.runtimes.docker.plugin.networks.network_lifecycle import REPLACEMENT_TIME


@pytest.fixture(scope="module")
def joined() -> Generator[list[Engine]]:
    with Lab() as lab:
        yield joined_engines(lab, 2)


def test_down_and_up_while_the_other_daemon_is_stopped(program: str, joined: list[Engine]) -> None:  # noqa: F811
    """This host's daemon restarts too, so both hosts' needs come from its disk."""
    first, second = joined
    shop = Project(program, "shop", "internal: false")
    shop.start(first, second)
    wait_until(lambda: len(second.host.json("network", "inspect", shop.network)["hosts"]) == 2)
    shop.compose(second, "stop")
    first.host.stop()
    second.host.stop()
    second.host.relaunch()
    assert f"`tulle host rm {first.host.short}`" in second.host.refuses("network", "rm", shop.network).stderr
    shop.compose(second, "down")
    second.wait_network(shop.network)
    shop.compose(second, "up", "--detach", "web")
    first.host.relaunch()
    first.host.lab.wait_connected([first.host, second.host])
    assert shop.read(second) == "shop"


@pytest.mark.parametrize("at_once", [False, True])
def test_up_after_down_on_both_hosts(program: str, joined: list[Engine], at_once: bool) -> None:  # noqa: F811
    """Any pause must work. These are around the moments at which deferred removals take effect."""
    first, second = joined
    shop = Project(program, f"again-{at_once}".lower(), "internal: false")
    shop.start(first, second)
    for pause in (0, *(REPLACEMENT_TIME + delta for delta in (-0.4, -0.1, 0.1, 0.3, 1))):
        assert shop.read(second) == shop.name
        with ThreadPoolExecutor(1) as other_host:
            other_down = other_host.submit(shop.compose, second, "down") if at_once else None
            shop.compose(first, "down")
            due = time.monotonic() + pause
            (other_down or other_host.submit(shop.compose, second, "down")).result()
        time.sleep(max(0, due - time.monotonic()))
        shop.start(first, second)
    assert shop.read(second) == shop.name


def test_the_second_host_shows_and_serves_what_the_user_asked_for(joined: list[Engine]) -> None:
    pools = [
        {
            "Subnet": "10.97.0.0/24",
            "Gateway": "10.97.0.1",
            "IPRange": "10.97.0.0/25",
            "AuxiliaryAddresses": {"vip": "10.97.0.200"},
        },
        {"Subnet": "fd12:3456::/64", "Gateway": "fd12:3456::1"},
    ]
    settings = {"Name": "apps", "Driver": "tulle", "Attachable": True, "EnableIPv6": True}
    first, second = joined
    assert first.api("POST", "/networks/create", settings | {"IPAM": {"Config": pools}})[0] == 201
    second.wait_network("apps")
    shown = second.api("GET", "/networks/apps")[1]
    assert settings.items() <= shown.items()
    assert all(pool in shown["IPAM"]["Config"] for pool in pools)
    first.run("db", options=["--network", "apps", "--ip6", "fd12:3456::41"])
    second.run("app", options=["--network", "apps", "--ip6", "fd12:3456::42"])
    second.run("dynamic", options=["--network", "apps"])
    assert "default via 169.254.53.53" in second.inside("app", "ip", "route")
    for target in ("fd12:3456::42", "app"):
        wait_until(lambda: first.inside("db", "ping", "-6", "-c1", "-W1", target))  # noqa: B023
        wait_until(lambda: second.inside("dynamic", "ping", "-6", "-c1", "-W1", target))  # noqa: B023
