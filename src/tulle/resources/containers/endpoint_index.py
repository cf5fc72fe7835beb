"""Indexes the records of running containers by address and by published port.

A record remains after its host has failed or its host's lease has expired, so it does not prove that the
container still has its address. The DNS directory decides that: an endpoint is *live* while the directory has
a name with the same host, holder and address. So when a host's DNS names are withdrawn, its containers also
lose their published ports and their membership in a project.

The Docker driver gives each allocation of an address a new holder. So an outdated record does not become live
when another container reuses its address.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache

import msgspec

from tulle.errors import UserError
from tulle.mesh.peername import PeerName
from tulle.names.entry import Key
from tulle.names.hostname import is_hostname
from tulle.resources.containers.record import BackendPort, ContainerRecord, EndpointRecord
from tulle.resources.port_forms import MAX_IN_LABEL, Port, check_range, parse_ports

_NO_PORTS: Mapping[Port, BackendPort] = {}  # shared, because each host indexes all containers


class RunningEndpoint(msgspec.Struct, frozen=True, gc=False):
    """What projects and published ports need to know about a container on one network."""

    origin: PeerName  # the container's host
    holder: str
    project: str
    name: str
    """The fully qualified name of its service, or else of the container, in lower case."""
    is_ready: bool
    is_backend: bool
    """Whether its record says that a published port forwards to it; always True outside Docker and Podman.
    If it is False, published ports treat the container as having no ``project``."""
    ports: Mapping[Port, BackendPort]
    """The ports that its label ``tulle.publish`` asks for."""

    def has(self, key: Key) -> bool:
        """Whether a DNS entry belongs to this endpoint. The caller has already matched the address."""
        return key.origin == self.origin and key.container == self.holder


class EndpointIndex:
    """Addresses are IPv4, as numbers."""

    def __init__(self) -> None:
        self.listeners: list[Callable[[int], None]] = []
        """Called with each address at which an endpoint has changed."""
        self.by_address: dict[int, list[RunningEndpoint]] = {}
        self.by_port: dict[Port, Counter[int]] = {}
        """For each port, the addresses that ask for it, each with the number of its endpoints that do."""

    def at(self, address: int) -> Sequence[RunningEndpoint]:
        """The endpoints with an address, live or not."""
        return self.by_address.get(address, ())

    def of(self, key: Key) -> RunningEndpoint | None:
        """The endpoint to which a DNS entry belongs."""
        return next((endpoint for endpoint in self.at(key.address) if endpoint.has(key)), None)

    def project_of(self, key: Key) -> str:
        """The project of a DNS entry's container; "" if it has none, or its record has not arrived."""
        endpoint = self.of(key)
        return endpoint.project if endpoint is not None else ""

    def replace(self, before: ContainerRecord | None, after: ContainerRecord | None) -> None:
        """Follow the change of one container's record."""
        old, new = list(_endpoints(before)), list(_endpoints(after))
        if old == new:
            return
        for address, endpoint in old:
            self._remove(address, endpoint)
        for address, endpoint in new:
            self.by_address.setdefault(address, []).append(endpoint)
            for port in endpoint.ports:
                self.by_port.setdefault(port, Counter())[address] += 1
        for address in dict.fromkeys(address for address, _ in (*old, *new)):
            for listener in self.listeners:
                listener(address)

    def _remove(self, address: int, endpoint: RunningEndpoint) -> None:
        self.by_address[address].remove(endpoint)
        if not self.by_address[address]:
            del self.by_address[address]
        for port in endpoint.ports:
            addresses = self.by_port[port]
            addresses[address] -= 1
            if not addresses[address]:
                del addresses[address]
            if not addresses:
                del self.by_port[port]


def _endpoints(record: ContainerRecord | None) -> Iterator[tuple[int, RunningEndpoint]]:
    """The endpoints to index for a record, once for each address.

    Endpoints without DNS names cannot be live, and are left out: those without a holder, and those of a
    *second copy*, a container whose service has its data on another host.
    """
    if record is None or not record.runs or record.is_second_copy:
        return
    for endpoint in record.endpoints:
        if endpoint.holder:
            name = f"{record.service or record.name}.{endpoint.domain}".lower()
            running = RunningEndpoint(
                origin=record.host,
                holder=endpoint.holder,
                project=record.project,
                name=name,
                is_ready=record.not_ready is None,
                is_backend=endpoint.is_backend or not record.runtime,  # Nomad's allocations have no runtime
                ports=dict(_valid_ports(endpoint)) if endpoint.ports and is_hostname(name) else _NO_PORTS,
            )
            yield from ((_number(address), running) for address in endpoint.addresses)


def _number(address: str) -> int:
    """A validated IPv4 address as a number. ``IPv4Address`` would take as long as decoding the record."""
    return int.from_bytes(bytes(map(int, address.split("."))))


def _valid_ports(endpoint: EndpointRecord) -> Iterator[tuple[Port, BackendPort]]:
    """The ports that pass validation. ``place`` is the service's position in the queue for the port."""
    for backend in endpoint.ports[:MAX_IN_LABEL]:
        if (port := _checked_port(backend.port, backend.target)) is not None and backend.place >= 0:
            yield port, backend


@lru_cache(4096)
def _checked_port(text: str, target: int) -> Port | None:
    """None if another host has sent an invalid port."""
    try:
        port, _ = parse_ports(text)[0]
        check_range(port.number, target, port.size)
    except UserError:
        return None
    return port
