"""Which events make the daemon inspect a container, and what it concludes about its privileges."""

from ipaddress import IPv4Address
from unittest.mock import AsyncMock, patch

import msgspec
import pytest
from core.fakes import FakeVeths

from tulle.core.containers.inventory import ContainerInfo, Interface, Inventory, Runtime
from tulle.host.containers.veth import Wiring
from tulle.networks.container_reference import DOCKER_HOLDER
from tulle.networks.endpoints import DOCKER_NETWORK, Endpoints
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


def on_two_networks() -> Inventory:
    veths = FakeVeths()
    veths.add("", "172.18.0.2/16", veth="te1", wiring=Wiring(engine=DOCKER_NETWORK))
    inventory = Inventory(veths.endpoints)
    interfaces = Interface(veth="te1", address="172.18.0.2"), Interface(veth="te2", address="172.19.0.2")
    inventory.put(ContainerInfo(id="web", runtime=Runtime.DOCKER, interfaces=interfaces, healthy=False))
    return inventory


def test_a_container_that_leaves_one_of_its_networks_is_inspected() -> None:
    """Otherwise DNS would still leave the names on its former bridge to Docker."""
    writer = DockerInventory(AsyncMock(), on_two_networks(), AsyncMock())
    with patch.object(writer, "refresh") as refresh:
        for container in ("web", "only-on-a-bridge"):
            writer.on_event(Event("network", "disconnect", Actor("shop", {"container": container})))
    refresh.assert_called_once_with("web")


def test_a_bridge_container_with_the_same_address_does_not_decide_readiness() -> None:
    inventory, twin = on_two_networks(), Interface(veth="te3", address="172.18.0.2")
    inventory.put(ContainerInfo(id="twin", runtime=Runtime.DOCKER, interfaces=(twin,)))
    assert not inventory.is_ready(f"{DOCKER_HOLDER}1", IPv4Address(twin.address))
