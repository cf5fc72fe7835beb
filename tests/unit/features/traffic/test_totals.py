"""What the metrics say of containers that come and go."""

from types import SimpleNamespace
from typing import Any, cast

from tulle.features.traffic.totals import MAX_ENDED, TrafficTotals
from tulle.host.maps.traffic import Pair, PairTraffic
from tulle.networks.endpoints import Container, Endpoint, Endpoints
from tulle.networks.network import SHARED, Network
from tulle.report.schema import MAX_COUNTED, ContainerReport

SHOP = Network(name="shop", subnet="10.1.0.0/24")


class Host:
    """The containers of a host, and what the kernel would count."""

    def __init__(self, *networks: Network) -> None:
        self.endpoints = Endpoints()
        self.live = {network.id: network for network in networks}
        self.new: dict[Pair, PairTraffic] = {}
        node = cast(Any, SimpleNamespace(networks=SimpleNamespace(live=self.live), names=None))
        self.totals = TrafficTotals(node, self.endpoints, "tulle", self.read)

    def attach(self, number: int, network: Network = SHARED, container: int | None = None) -> ContainerReport:
        ident = f"netns:{number if container is None else container}"
        mac = bytes([2, 0, 0, 0, *divmod(number, 256)]).hex(":")
        endpoint = Endpoint(Container(ident, "", ident), network, (), mac, "", f"p{number}", number)
        self.endpoints.put(endpoint)
        return ContainerReport(container=ident, mac=mac)

    def end(self, number: int) -> None:
        self.totals.endpoint_changed(self.endpoints.remove(f"p{number}"))

    def send(self, one: int, other: int, size: int) -> None:
        pair = Pair(*(bytes([2, 0, 0, 0, *divmod(number, 256)]) for number in (one, other)))
        self.new[pair] = PairTraffic(1, size, bytes(4), bytes(4)).plus(self.new.get(pair))

    def read(self) -> None:
        found, self.new = self.new, {}
        self.totals.add(found)

    def networks(self) -> dict[str, tuple[int, int]]:
        """Bytes sent and received on each network."""
        self.read()
        return {one.network: (one.sent_bytes, one.received_bytes) for one in self.totals.by_network()}


def test_networks_keep_what_exited_containers_have_sent() -> None:
    host = Host(SHOP)
    host.attach(1)
    host.attach(2, SHOP)
    assert host.networks() == {"shop": (0, 0), "tulle": (0, 0)}
    host.send(1, 99, 10)
    host.send(2, 99, 100)
    host.send(99, 2, 1000)
    assert host.networks() == {"shop": (100, 1000), "tulle": (10, 0)}
    host.send(2, 99, 100)
    host.end(2)
    assert host.networks() == {"shop": (200, 1000), "tulle": (10, 0)}
    host.live.clear()
    assert host.networks() == {"tulle": (10, 0)}


def test_the_number_of_containers_is_bounded_and_each_is_listed_once() -> None:
    host = Host()
    rows = [host.attach(number) for number in range(MAX_COUNTED + 20)]
    host.send(0, 5, 10)
    host.read()
    found = host.totals.by_container(rows)
    assert [one.container for one in found] == [f"netns:{number}" for number in range(MAX_COUNTED)]
    assert (found[0].sent_bytes, found[5].received_bytes, found[6].sent_bytes) == (10, 10, 0)

    twice = Host()
    rows = [twice.attach(1, container=7), twice.attach(2, container=7)]
    twice.send(1, 99, 10)
    twice.send(2, 99, 10)
    twice.read()
    (both,) = twice.totals.by_container(rows)
    assert (both.container, both.sent_bytes) == ("netns:7", 20)


def test_the_traffic_of_many_exited_containers_is_read_before_they_are_forgotten() -> None:
    host = Host()
    for number in range(MAX_ENDED + 10):
        host.attach(number)
        host.send(number, 60_000, 1)
        host.end(number)
    assert host.networks() == {"tulle": (MAX_ENDED + 10, 0)}
