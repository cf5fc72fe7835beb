"""Running containers with ``ports`` continue through an upgrade from version 0.10, and the downgrade."""

import pytest
from test_ports import Box, exchange, start, wait_served

from e2e.test_released_version import ReleasedHost, unpack_release
from lab import Lab, wait_until
from lab.engines import Engine, EngineHost

VERSION_0_10 = "2f788763"


class ReleasedEngineHost(ReleasedHost, EngineHost):
    pass


@pytest.mark.long
def test_upgrade_and_downgrade(lab: Lab) -> None:
    engine, client = Engine(lab, kind=ReleasedEngineHost), lab.host()
    host = engine.host
    assert isinstance(host, ReleasedHost)
    unpack_release(host, VERSION_0_10)
    engine.start()
    host.launch()
    engine.wait_network()
    engine.run("old", options=["--network", "tulle", "-p", "8080:80"])
    old, gwbridge = Box(engine, "old"), engine.api("GET", "/networks/docker_gwbridge")[1]["Id"]
    for upgraded in (True, False):
        host.stop()
        host.upgraded = upgraded
        host.relaunch()
        if upgraded:
            start(engine, "tulle", "-p", "80", "-p", "81/udp", "-p", "91")
        wait_served(Box(engine, "tulle"), client)
        wait_until(lambda: exchange(client, (str(host.address), 8080), old, ("", 80)))
        assert old.default_interfaces() == ["eth1"]
        assert engine.api("GET", "/networks/docker_gwbridge")[1]["Id"] == gwbridge
