"""On which of its networks a container claims the ports of its label."""

from ipaddress import IPv4Interface
from itertools import permutations
from unittest.mock import Mock

import pytest

from tulle.core.containers.inventory import ContainerInfo, RunState, Runtime
from tulle.core.dns.names import Names
from tulle.features.published_ports.labels import PublishLabels
from tulle.features.published_ports.port_status import OpenPorts
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.networks.endpoints import Container, Endpoint
from tulle.networks.network import Network
from tulle.resources.channel import SettingsChannel
from tulle.resources.labels import Labels
from tulle.resources.published_ports import claim_of_name

DOMAIN = "tulle.internal."


class Shop:
    """The containers of the project "shop", which all publish the same two ports."""

    def __init__(self, runtime: Runtime = Runtime.PODMAN, ready: bool = True) -> None:
        node = Mock(names=Nameserver(PeerName(1), DOMAIN), settings=SettingsChannel())
        self._names, self._runtime = Names(Mock(node=node), lambda *_: ready), runtime
        self._containers: dict[str, ContainerInfo] = {}
        self._endpoints: list[Endpoint] = []
        containers = Mock(
            names=self._names,
            inventory=Mock(get=self._containers.get, endpoints_of=self._endpoints_of),
            name_holder=lambda endpoint: endpoint.container.id,
            full_name=lambda name, endpoint: f"{name}.{endpoint.network.name}.{DOMAIN}",
        )
        self._labels = PublishLabels(containers, OpenPorts([range(1, 65536)], []))

    def _endpoints_of(self, container: ContainerInfo) -> list[Endpoint]:
        return [endpoint for endpoint in self._endpoints if endpoint.container.id == container.id]

    def connect(self, name: str, *networks: str) -> None:
        labels = {
            "com.docker.compose.project": "shop",
            "com.docker.compose.service": name.partition("-")[0],
            "tulle.publish": "80,53/udp",
        }
        self._containers[name] = ContainerInfo(
            id=name, runtime=self._runtime, name=name, labels=Labels.of(labels, ()), state=RunState.RUNNING
        )
        for network_name in networks:
            index = len(self._endpoints) + 1
            network = Network(name=network_name, subnet="10.5.0.0/24")
            addresses = (IPv4Interface(f"10.5.0.{index}/24"),)
            self._endpoints.append(Endpoint(Container(name, "", ""), network, addresses, "", "", "", index))
            self._labels.reconcile(self._containers[name])
            self._labels.follow_replicas()

    def claims(self, name: str) -> set[tuple[int, str]]:
        claims = (claim_of_name(full, DOMAIN) for full, _ in self._names.records_of(name))
        return {(claim.place, claim.name) for claim in claims if claim is not None}


@pytest.mark.parametrize("ready", [True, False])
@pytest.mark.parametrize("networks", list(permutations(["n1", "shop_default"])))
def test_replicas_share_a_port_in_any_order_of_networks(networks: tuple[str, ...], ready: bool) -> None:
    shop = Shop(ready=ready)
    shop.connect("web-1", *networks)
    shop.connect("web-2", "shop_default")
    assert shop.claims("web-1") == shop.claims("web-2") == {(0, "web.shop_default")}


def test_a_claim_that_moves_keeps_its_place_in_the_queue() -> None:
    shop = Shop()
    shop.connect("web-1", "n1")
    shop.connect("api-1", "n1")
    shop.connect("web-2", "shop_default")
    shop.connect("web-1", "shop_default")
    assert shop.claims("web-1") == {(0, "web.shop_default")}
    assert shop.claims("api-1") == {(1, "api.n1")}


def test_a_claim_that_a_replica_shares_stays() -> None:
    shop = Shop()
    shop.connect("web-1", "n1")
    shop.connect("web-2", "shop_default", "n1")
    assert shop.claims("web-1") == shop.claims("web-2") == {(0, "web.n1")}


def test_a_docker_container_keeps_the_network_that_it_was_created_with() -> None:
    shop = Shop(Runtime.DOCKER)
    shop.connect("web-1", "n1", "shop_default")
    assert shop.claims("web-1") == {(0, "web.n1")}
