"""The records of a host's containers, with a real inventory and nameserver, and fake veths."""

from collections.abc import Callable, Iterable
from ipaddress import IPv4Interface
from typing import Any, cast
from unittest.mock import Mock

from core.fakes import FakeAddresses, FakeFiles, FakePublished, FakeVeths
from tulle.core.containers import Containers
from tulle.core.containers.inventory import ContainerInfo, Inventory, RunState, Runtime
from tulle.core.containers.records import ContainerRecords
from tulle.core.dns.names import Names
from tulle.mesh.peername import PeerName
from tulle.names.nameserver import Nameserver
from tulle.networks.endpoints import Change, Container, Endpoint
from tulle.networks.network import SHARED, Network
from tulle.resources.channel import SettingsChannel
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.record import ContainerRecord, HostRecord
from tulle.resources.labels import PROJECT, SERVICE, Labels

ME, DOMAIN = PeerName(1), "tulle.internal."


def service(
    name: str, project: str = "shop", labels: dict[str, str] | None = None, **fields: Any
) -> ContainerInfo:
    """A running container of the Compose service with which its name begins."""
    merged = {PROJECT: project, SERVICE: name.partition("-")[0]} if project else {}
    fields = {"runtime": Runtime.PODMAN, "state": RunState.RUNNING} | fields
    return ContainerInfo(id=name, name=name, labels=Labels.of(merged | (labels or {}), ()), **fields)


class RecordsRig:
    """``completers`` stand for the features."""

    def __init__(self, stored: Iterable[tuple[str, str, bytes]] = ()) -> None:
        self.nameserver, self.channel = Nameserver(ME, DOMAIN), ContainersChannel(HostRecord(host=ME), stored)
        self.node = Mock(names=self.nameserver, settings=SettingsChannel(), containers=self.channel)
        self.node.mesh.self_name = self.node.hosts.me = ME
        self.runner, self.veths = Mock(node=self.node), FakeVeths()
        self.inventory = Inventory(self.veths.endpoints)
        self.names = Names(self.runner, self.inventory.is_ready)
        networks = Mock(zone=lambda network: f".{network.name}.{DOMAIN[:-1]}" if network.isolated else "")
        self.containers = Containers(
            Mock(FakeAddresses, holder=lambda _: None),
            self.names,
            cast(Any, FakeFiles()),
            cast(Any, self.veths),
            networks,
            published=cast(Any, FakePublished()),
            inventory=self.inventory,
        )
        self.completers: list[Callable[[ContainerInfo, ContainerRecord], ContainerRecord]] = []
        self.records = ContainerRecords(self.runner, self.containers, self._complete, self._uses_tulle)
        self.inventory.listeners.append(lambda before, after: self.records.container_changed(after or before))
        self.records.start()
        self._count = 0

    def _uses_tulle(self, container: ContainerInfo) -> bool:
        return "tulle" in container.networks

    def _complete(self, container: ContainerInfo, record: ContainerRecord) -> ContainerRecord:
        for complete in self.completers:
            record = complete(container, record)
        return record

    def connect(self, container_id: str, network_name: str = "") -> Endpoint:
        self._count += 1
        network = Network(name=network_name, subnet="10.5.0.0/24") if network_name else SHARED
        container, addresses = (
            Container(container_id, "ns", "/ns"),
            (IPv4Interface(f"10.5.0.{self._count}/24"),),
        )
        endpoint = Endpoint(container, network, addresses, "", "", f"te{self._count}", self._count)
        self.put(endpoint)
        return endpoint

    def put(self, endpoint: Endpoint) -> None:
        self.records.endpoint_changed(self.veths.endpoints.put(endpoint))

    def disconnect(self, endpoint: Endpoint) -> None:
        """Also releases its addresses, with their names."""
        change: Change = self.veths.endpoints.remove(endpoint.veth)
        self.records.endpoint_changed(change)
        for address in endpoint.addresses:
            self.names.address_gone(endpoint.container.id, address.ip)

    def record(self, container_id: str) -> ContainerRecord | None:
        return self.channel.get(ME, container_id)

    def names_of(self, holder: str) -> set[str]:
        """As they are gossiped, without the domain."""
        return {name.removesuffix(f".{DOMAIN}") for name, _ in self.nameserver.records_of(holder)}
