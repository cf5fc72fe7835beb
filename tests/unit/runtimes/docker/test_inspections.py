"""Which events make the daemon inspect a container, and what it concludes about its privileges."""

from unittest.mock import AsyncMock, patch

import msgspec
import pytest

from tulle.core.containers.inventory import Inventory
from tulle.networks.endpoints import Endpoints
from tulle.resources.labels import Labels
from tulle.runtimes.docker.client import Actor, Event, HostConfig, Inspected, State
from tulle.runtimes.docker.inventory import DockerInventory, describe


def test_a_start_on_a_bridge_takes_one_inspection() -> None:
    writer = DockerInventory(AsyncMock(), Inventory(Endpoints()), AsyncMock())
    create, start = (Event("container", action, Actor("web")) for action in ("create", "start"))
    connect = Event("network", "connect", Actor("shop", {"container": "web", "type": "bridge"}))
    with patch.object(writer, "refresh") as refresh:
        for event in (create, connect, start):
            writer.on_event(event)
        assert refresh.call_count == 1
        writer.on_event(connect)
        assert refresh.call_count == 2


@pytest.mark.parametrize(
    ("host_config", "expected"),
    [('{"CapAdd": null}', True), ('{"CapAdd": ["NET_ADMIN"]}', False), ('{"Privileged": true}', False)],
)
def test_default_capabilities(host_config: str, expected: bool) -> None:
    found = Inspected("web", "/web", State(), host_config=msgspec.json.decode(host_config, type=HostConfig))
    assert describe(found, Labels()).has_default_capabilities is expected
