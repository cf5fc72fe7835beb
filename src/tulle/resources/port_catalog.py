"""Finds the containers that ask for a published port, by their label or through a setting.

The ports of a label, and a container's Compose project, come from the container record. A record applies only
while it is *live*, which means that its container has DNS names (``containers.endpoint_index``).

A setting (``tulle port add``) finds its containers by their DNS name.
"""

from collections.abc import Collection
from typing import NamedTuple

from tulle.mesh.peername import PeerName
from tulle.names.catalog import Catalog, Record, when_ready
from tulle.names.directory import Directory
from tulle.names.entry import Key
from tulle.names.hostname import is_truncated_id
from tulle.names.nameserver import Nameserver
from tulle.resources.containers.channel import ContainersChannel
from tulle.resources.containers.dns_records import project_label
from tulle.resources.containers.endpoint_index import EndpointIndex, RunningEndpoint
from tulle.resources.port_claims import PortRequest
from tulle.resources.port_forms import Port


class Candidate(NamedTuple):
    """A container that may serve a port.

    ``project`` is its Compose project as a DNS label, or "" without a project. None means unknown: a Docker
    or Podman container has DNS names but no running record, as happens for a moment after its exit.
    """

    origin: PeerName  # the container's host
    address: int  # IPv4
    project: str | None
    ready: bool


class PortCatalog:
    """A read-only view of the DNS entries and the container records.

    The names that it takes and returns are in lower case, and without the cluster's ``domain``.
    """

    def __init__(self, directory: Directory, endpoints: EndpointIndex, domain: str) -> None:
        self.directory, self._endpoints = directory, endpoints
        self.domain = domain.lower().rstrip(".")

    @classmethod
    def of(cls, names: Nameserver, containers: ContainersChannel) -> PortCatalog:
        return cls(names.directory, containers.endpoints, names.domain)

    @property
    def ports(self) -> Collection[Port]:
        """The ports in all container records, even in those that are not live."""
        return self._endpoints.by_port.keys()

    def ports_at(self, address: int) -> set[Port]:
        """The ``ports`` of the container records with this address."""
        return {port for endpoint in self._endpoints.at(address) for port in endpoint.ports}

    def requests(self, port: Port) -> dict[PortRequest, list[Candidate]]:
        """The requests from labels for exactly this port, each with the containers that make it."""
        found: dict[PortRequest, list[Candidate]] = {}
        suffix = f".{self.domain}."
        for address in self._endpoints.by_port.get(port, ()):
            for endpoint in self._endpoints.at(address):
                label = endpoint.ports.get(port)  # what the container's label says about this port
                is_in_domain = endpoint.name.endswith(suffix)
                if label is not None and is_in_domain and self._is_live(endpoint, address):
                    name = endpoint.name.removesuffix(suffix)
                    request = PortRequest(place=label.place, name=name, port=port, target=label.target)
                    candidate = Candidate(endpoint.origin, address, _project(endpoint), endpoint.is_ready)
                    found.setdefault(request, []).append(candidate)
        return found

    def named(self, name: str) -> list[Candidate]:
        """The containers with a DNS name, ready or not."""
        dns_records = Catalog(self.directory).named(f"{name}.{self.domain}.")
        return [
            Candidate(each.origin, each.address, self._project_of(each), each.ready) for each in dns_records
        ]

    def _project_of(self, record: Record) -> str | None:
        """The ``Candidate.project`` of the container with this DNS record."""
        key = Key(record.name, record.origin, record.container, record.address)
        if (endpoint := self._endpoints.of(key)) is not None:
            return _project(endpoint)
        # It has no running container record. Only a Docker or Podman container has its truncated ID among its
        # DNS names. ``when_ready`` removes the prefix ``_unhealthy``.
        its_names = (
            other.hostname
            for other in self.directory.at(key.address)
            if (other.origin, other.container, other.address) == (key.origin, key.container, key.address)
        )
        is_docker_or_podman = any(is_truncated_id(when_ready(name)) for name in its_names)
        return None if is_docker_or_podman else ""

    def _is_live(self, endpoint: RunningEndpoint, address: int) -> bool:
        """Whether one of the DNS entries with this address belongs to the endpoint."""
        return any(map(endpoint.has, self.directory.at(address)))


def _project(endpoint: RunningEndpoint) -> str:
    """The ``Candidate.project``. Published ports ignore a project unless the record marks a backend."""
    return project_label(endpoint.project) if endpoint.is_backend else ""
