"""What one host knows about the cluster's containers: their records, and the DNS names that follow."""

from collections.abc import Iterable
from ipaddress import IPv4Address

from tulle.mesh.peername import PeerName
from tulle.names.directory import Directory
from tulle.names.entry import Entry, Key
from tulle.resources.containers.dns_records import dns_records
from tulle.resources.containers.endpoint_index import EndpointIndex
from tulle.resources.containers.record import BackendPort, ContainerRecord, EndpointRecord
from tulle.resources.port_catalog import PortCatalog
from tulle.resources.port_forms import parse_ports

DOMAIN, HERE = "tulle.internal.", PeerName(1)


def ports_of(label: str, place: int = 0) -> list[BackendPort]:
    """The ports of the label ``tulle.publish``."""
    return [BackendPort(port=str(port), target=target, place=place) for port, target in parse_ports(label)]


def running(
    name: str, address: str, ports: Iterable[BackendPort] = (), host: PeerName = HERE, **fields: object
) -> ContainerRecord:
    """A Docker container of the service ``name``, which is NAME.NETWORK on an isolated network."""
    service, _, zone = name.partition(".")
    endpoint = EndpointRecord(
        addresses=(address,),
        holder=f"docker:{address}",
        domain=f"{zone}.{DOMAIN}".lstrip("."),
        names=(service,),
        ports=tuple(ports),
        is_backend=True,
    )
    return ContainerRecord(
        host=host, id=address, runtime="docker", service=service, endpoints=(endpoint,), **fields
    )


def keys_of(record: ContainerRecord) -> list[Key]:
    return [Key(name, record.host, holder, int(address)) for holder, name, address in dns_records(record)]


class KnownContainers:
    """Connects a directory and an index of records as the node does."""

    def __init__(self, *records: ContainerRecord) -> None:
        self.directory, self.endpoints = Directory(DOMAIN), EndpointIndex()
        self.directory.describe_by(self.endpoints.project_of)
        self.endpoints.listeners.append(self.directory.container_changed)
        self.catalog = PortCatalog(self.directory, self.endpoints, DOMAIN)
        for record in records:
            self.add(record)

    def add(self, record: ContainerRecord) -> None:
        self.endpoints.replace(None, record)
        self.add_names(record)

    def add_names(self, record: ContainerRecord) -> None:
        for key in keys_of(record):
            self.directory.add(Entry(key, 0, 0))

    def withdraw_names(self, address: str) -> None:
        """The record stays, as after its host has failed."""
        for key in self.directory.at(int(IPv4Address(address))):
            self.directory.discard(key)
