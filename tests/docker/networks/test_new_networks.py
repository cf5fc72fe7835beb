"""Commands that immediately follow ``docker network create`` find the network, although tulle replaces it."""

import time

from lab import Lab, wait_until
from lab.engines import Engine, joined_engines
from tulle.runtimes.docker.plugin.networks.isolated_network_sync import FIRST_CONTAINER_TIMEOUT

AS_COMMAND_LINE = {"Driver": "tulle", "IPAM": {"Options": {}}}


def ipam_driver(engine: Engine, network: str) -> object:
    return engine.api("GET", f"/networks/{network}")[1].get("IPAM", {}).get("Driver")


def test_the_daemon_does_not_start_the_replacement_early(lab: Lab) -> None:
    """To list a container, Docker reads its image, which looks like the creation of a container."""
    (engine,) = joined_engines(lab, 1)
    engine.wait_network()
    engine.run("web", options=["--network", "tulle"])

    def seconds_until_replaced(name: str) -> float:
        time.sleep(1)  # the daemon lists containers after each change
        began = time.monotonic()
        assert engine.api("POST", "/networks/create", {"Name": name, **AS_COMMAND_LINE})[0] == 201
        wait_until(lambda: ipam_driver(engine, name) == "tulle")
        return time.monotonic() - began

    # Several attempts, because the periodic check of the engine lists a container too.
    assert any(seconds_until_replaced(f"shop{number}") >= FIRST_CONTAINER_TIMEOUT for number in range(4))
