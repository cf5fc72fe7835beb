"""Only a successor gets a released address."""

from ipaddress import IPv4Address, IPv4Interface
from unittest.mock import MagicMock, Mock

import pytest

from tulle.core.containers.inventory import ContainerInfo, Interface, Runtime
from tulle.core.networks.reservations import Reservations
from tulle.events import Save
from tulle.host.state.store import Record
from tulle.networks.network import SHARED, Network
from tulle.resources.labels import PROJECT, SERVICE
from tulle.runtimes.docker.client import Summary
from tulle.runtimes.docker.plugin.addresses import former_addresses
from tulle.runtimes.docker.plugin.addresses.former_addresses import FormerAddresses, Holder

ADDRESS = int(IPv4Address("10.32.0.7"))
WEB = {PROJECT: "shop", SERVICE: "web", "tulle.publish": "80, 443"}


@pytest.mark.parametrize(
    ("name", "labels", "is_successor"),
    [
        ("shop-web-1", WEB, True),
        ("shop-web-12", WEB, True),
        ("shop-web-1", WEB | {"tulle.publish": "443 80 53/udp"}, True),
        ("shop-web-1", WEB | {"tulle.publish": "443"}, False),
        ("shop-web-1", WEB | {PROJECT: "blog"}, False),
        ("shop-web-1", WEB | {SERVICE: "db"}, False),
        ("shop-web-1", {"tulle.publish": "80, 443"}, False),
        ("shop-web-run-0123456789", WEB, False),
    ],
)
def test_the_successors_of_a_service(name: str, labels: dict[str, str], is_successor: bool) -> None:
    holder = Holder(
        address=ADDRESS,
        network_id="n",
        container_id="old",
        name="shop-web-1",
        service="shop web shop-web-",
        has_other_names=True,
        published=frozenset({"80", "443"}),
    )
    assert holder.is_succeeded_by(Summary("new", [f"/{name}"], labels=labels)) == is_successor


@pytest.mark.parametrize("has_other_names", [False, True])
def test_the_successors_of_a_container_outside_of_compose(has_other_names: bool) -> None:
    holder = Holder(
        address=ADDRESS, network_id="n", container_id="old", name="web1", has_other_names=has_other_names
    )
    assert holder.is_succeeded_by(Summary("old", ["/renamed"]))
    assert holder.is_succeeded_by(Summary("new", ["/web1"])) != has_other_names
    assert not holder.is_succeeded_by(Summary("new", ["/web2"]))


def test_the_latest_address_is_still_first_after_a_restart_of_the_daemon() -> None:
    """The store returns records in the order of their keys."""
    shop, addresses = Network(name="shop", subnet="10.9.0.0/24"), ["10.9.0.9", "10.9.0.3", "10.9.0.5"]
    saved: list[Save] = []
    for address in addresses:
        records = sorted(Record(save.kind, save.key, save.value or b"") for save in saved)
        endpoint = Mock(network=shop, addresses=[IPv4Interface(address)], lacks_network=False)
        inventory = Mock(listeners=[])
        endpoints, reservations = Mock(at={"te1": endpoint}.get), Reservations(lambda: None)
        former = FormerAddresses(inventory, endpoints, records, saved.append, lambda: [shop], reservations)
        (listener,) = inventory.listeners
        listener(None, ContainerInfo(id="web", runtime=Runtime.DOCKER, interfaces=(Interface(veth="te1"),)))
    assert [str(IPv4Address(holder.address)) for holder in former.holders(shop, shop.range)] == addresses[
        ::-1
    ]


class BusyHost:
    """Containers are known by the last byte of their address."""

    def __init__(self) -> None:
        self.running: dict[str, Mock] = {}
        self.networks: list[Network] = []
        self._disk: dict[str, Save] = {}
        self.start_daemon()

    def start_daemon(self) -> None:
        endpoints, self._inventory = MagicMock(at=self.running.get), Mock(listeners=[])
        endpoints.__iter__.side_effect = lambda: iter(self.running.values())
        records = [Record(save.kind, save.key, save.value) for save in self._disk.values() if save.value]
        self.reservations = Reservations(lambda: None)
        self.former = FormerAddresses(
            self._inventory, endpoints, records, self._save, lambda: self.networks, self.reservations
        )

    def _save(self, save: Save) -> None:
        self._disk[save.key] = save

    def start(self, number: int, network: Network = SHARED, is_job: bool = False) -> None:
        name = str(number)
        self.running[name] = Mock(network=network, addresses=[IPv4Interface(number)], lacks_network=False)
        container = ContainerInfo(
            id=name,
            name=name,
            runtime=Runtime.DOCKER,
            interfaces=(Interface(veth=name),),
            is_auto_removed=is_job,
        )
        self._inventory.listeners[0](None, container)

    def run_jobs(self, numbers: range, network: Network = SHARED) -> None:
        for number in numbers:
            self.start(number, network, is_job=True)
            del self.running[str(number)]

    def remembered(self) -> set[int]:
        return {holder.address for holder in self.former.holders(SHARED, IPv4Interface((0, 24)).network)}


@pytest.fixture
def busy(monkeypatch: pytest.MonkeyPatch) -> BusyHost:
    monkeypatch.setattr(former_addresses, "MAX_REMEMBERED", 16)
    return BusyHost()


def test_jobs_evict_neither_a_running_nor_a_restarting_container(busy: BusyHost) -> None:
    busy.start(1)
    busy.run_jobs(range(2, 100))
    busy.running.clear()
    busy.run_jobs(range(100, 105))
    assert 1 in busy.remembered()
    assert len(busy.remembered()) <= 16


def test_holders_on_removed_networks_are_evicted_first(busy: BusyHost) -> None:
    busy.run_jobs(range(1, 3))
    busy.run_jobs(range(3, 100), Network(name="ci", subnet="10.9.0.0/24"))
    assert busy.remembered() == {1, 2}


def test_jobs_do_not_evict_a_stopped_service(busy: BusyHost) -> None:
    busy.start(1)
    busy.running.clear()
    busy.run_jobs(range(2, 100))
    assert busy.reservations.latest(SHARED.id) == {1}


def test_a_reservation_outlasts_the_daemon_but_not_its_network(busy: BusyHost) -> None:
    shop = Network(name="shop", subnet="10.9.0.0/24")
    busy.networks = [shop]
    busy.start(1, shop)
    busy.run_jobs(range(2, 3), shop)
    busy.start_daemon()
    assert (busy.reservations.latest(shop.id), busy.reservations.unreserved(shop)) == ({1}, [2])
    busy.networks = []
    busy.former.networks_changed()
    assert not busy.reservations.was_used(shop, 1)
    busy.networks = [shop]  # the same file gives the same network
    busy.start_daemon()
    assert not busy.reservations.was_used(shop, 1)
