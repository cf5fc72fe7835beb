"""On which of its networks a container claims the ports of its label."""

from itertools import permutations

import pytest
from core.containers.records_rig import RecordsRig, service

from tulle.core.containers.inventory import Runtime
from tulle.features.published_ports.labels import PublishLabels
from tulle.features.published_ports.port_status import OpenPorts


class Shop:
    """The containers of the project "shop", which all publish the same two ports."""

    def __init__(self, runtime: Runtime = Runtime.PODMAN, ready: bool = True) -> None:
        self._rig, self._runtime, self._ready = RecordsRig(), runtime, ready
        self._labels = PublishLabels(self._rig.containers, self._rig.node, OpenPorts([range(1, 65536)], []))
        self._rig.completers.append(self._labels.complete_record)

    def connect(self, name: str, *networks: str) -> None:
        labels = {"tulle.publish": "80,53/udp"}
        self._rig.inventory.put(service(name, labels=labels, runtime=self._runtime, healthy=self._ready))
        for network in networks:
            self._rig.connect(name, network)
            for container_id in self._labels.misplaced():
                self._rig.records.refresh(container_id)

    def claims(self, name: str) -> set[tuple[int, str]]:
        record = self._rig.record(name)
        assert record is not None
        return {
            (port.place, f"{record.service}.{endpoint.network}")
            for endpoint in record.endpoints
            for port in endpoint.ports
        }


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
