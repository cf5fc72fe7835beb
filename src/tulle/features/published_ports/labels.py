"""The label ``tulle.publish``: puts its ports into the container's record. That makes the container a
backend of these ports on all hosts (``resources.port_catalog``).

Services that request the same port queue for it, and the record has each request's *place* in that queue; 0
is first. A request identifies its service by a DNS name, which differs between networks. So replicas share a
port only if they publish it on the same network. A container on several networks must therefore choose the
network that its replicas use (``_with_replicas``).

For example, a replica of ``web`` is on its project's network ``shop`` and on the outside network ``proxy``:

- If no replica has the port yet, it uses its first network that is not internal.
- If another replica has the port on ``proxy``, it uses ``proxy`` too, and shares that replica's place.
- If it alone has the port on ``proxy``, and ``shop`` is its first network, the request moves to ``shop``.
"""

import logging
from collections.abc import Sequence
from ipaddress import IPv4Address

from msgspec import structs

from tulle.core.containers import Containers
from tulle.core.containers.inventory import ContainerInfo, Runtime
from tulle.core.dns.views import belongs_to
from tulle.features.published_ports.desired_backend import DesiredBackend, desired_backend
from tulle.features.published_ports.port_status import OpenPorts
from tulle.networks.endpoints import Endpoint
from tulle.node.node import Node
from tulle.resources.channel import PublishedPort
from tulle.resources.containers.dns_records import project_label, relative_name
from tulle.resources.containers.record import BackendPort, ContainerRecord
from tulle.resources.port_catalog import PortCatalog
from tulle.resources.port_claims import PortRequest
from tulle.resources.port_forms import LABEL
from tulle.resources.port_queue import queued
from tulle.resources.unapplied import Unapplied, label_of

log = logging.getLogger(__name__)


class PublishLabels:
    """Applies the label of this host's containers, and reports labels that have no effect."""

    def __init__(self, containers: Containers, node: Node, open_ports: OpenPorts) -> None:
        self._containers, self._inventory, self._names = containers, containers.inventory, containers.names
        self._node, self._open_ports = node, open_ports
        self._logged: dict[str, Sequence[Unapplied]] = {}  # the last warnings, by container id
        self._chosen: dict[str, Endpoint] = {}  # by container id: which of several endpoints gets the clients

    def complete_record(self, container: ContainerInfo, record: ContainerRecord) -> ContainerRecord:
        """Give the ports of the label to the one endpoint that gets the clients."""
        labels = container.labels
        self._chosen.pop(container.id, None)
        has_dns = bool(self._names.domain)
        if not has_dns or LABEL not in {*labels.own, *labels.inherited}:
            return record
        endpoints = self._inventory.endpoints_of(container)
        backend = self._with_replicas(container, endpoints)
        if self._logged.get(container.id, ()) != backend.unapplied:
            self._logged[container.id] = backend.unapplied
            for item in backend.unapplied:
                log.warning("%s", item)
        if (chosen := backend.endpoint) is None:
            return record
        if len(endpoints) > 1:
            self._chosen[container.id] = chosen
        queued_at = backend.moves_from or chosen  # a request that changes its network keeps its old place
        requests = (self._queued(container, request, queued_at) for request in backend.requests)
        ports = tuple(
            BackendPort(port=str(request.port), target=request.target, place=request.place)
            for request in requests
        )
        addresses = set(map(str, chosen.ips))  # they identify ``chosen`` among the record's endpoints
        with_ports = (
            structs.replace(recorded, ports=ports) if addresses.intersection(recorded.addresses) else recorded
            for recorded in record.endpoints
        )
        return structs.replace(record, endpoints=tuple(with_ports))

    def misplaced(self) -> list[str]:
        """The IDs of containers that chose another network than their replicas, as in a concurrent start."""
        containers = filter(None, map(self._inventory.get, self._chosen))
        return [container.id for container in containers if container.runs and self._is_misplaced(container)]

    def _is_misplaced(self, container: ContainerInfo) -> bool:
        best = self._with_replicas(container, self._inventory.endpoints_of(container)).endpoint
        return best not in (None, self._chosen[container.id])

    def _from_label(self, container: ContainerInfo, endpoints: Sequence[Endpoint]) -> DesiredBackend:
        """What the label requests, on the first of the ``endpoints`` whose network is not internal."""
        return desired_backend(container, endpoints, self._open_ports)

    def _with_replicas(self, container: ContainerInfo, endpoints: Sequence[Endpoint]) -> DesiredBackend:
        """Like ``_from_label``, but on the network where the container's replicas have the first port."""
        if container.runtime is not Runtime.DOCKER:  # only Docker tells which network came first
            endpoints = sorted(endpoints, key=lambda endpoint: _is_outside_project(container, endpoint))
        preferred = self._from_label(container, endpoints)
        if preferred.endpoint is None or len(endpoints) == 1:  # nothing to publish, or no choice
            return preferred
        request = preferred.requests[0]
        current = self._first_in_queue(container, request, endpoints)
        if current is None:
            return preferred
        if self._can_move_into_project(container, request, current, preferred.endpoint):
            return preferred._replace(moves_from=current)  # keeps its place in the queue
        return preferred._replace(endpoint=current)

    def _first_in_queue(
        self, container: ContainerInfo, request: PortRequest, endpoints: Sequence[Endpoint]
    ) -> Endpoint | None:
        """The endpoint on the network where the container's service has the best place for the port.

        On a tie, the project's own networks come first, so replicas follow a request that has moved. None if
        the service has not requested the port on any of these networks.
        """
        ranks: dict[tuple[int, bool, str], Endpoint] = {}
        for endpoint in endpoints:
            its_request = self._queued(container, request, endpoint)
            can_serve = not endpoint.network.internal and self._can_have_names(endpoint)
            if can_serve and self._addresses_with(its_request):  # the service is in the queue already
                rank = its_request.place, _is_outside_project(container, endpoint), its_request.name
                ranks.setdefault(rank, endpoint)
        return ranks[min(ranks)] if ranks else None

    def _can_move_into_project(
        self, container: ContainerInfo, request: PortRequest, old: Endpoint, new: Endpoint
    ) -> bool:
        """Whether a request may move from the ``old`` endpoint, on a network outside the project, to ``new``.

        Later replicas may have only the project's networks, so the port should be there. But the request can
        move only while no replica shares it on the old network.
        """
        return (
            _is_outside_project(container, old)
            and not _is_outside_project(container, new)
            and self._can_have_names(new)
            and self._addresses_with(self._queued(container, request, old)).issubset(old.ips)
        )

    def _can_have_names(self, endpoint: Endpoint) -> bool:
        """Whether DNS names can be registered for an endpoint now. That needs a running container."""
        return bool(self._containers.name_holder(endpoint))

    def _queued(self, container: ContainerInfo, request: PortRequest, endpoint: Endpoint) -> PortRequest:
        """One of the label's requests on an endpoint's network, with its place in the queue."""
        name = relative_name(self._containers.full_name(request.name, endpoint), self._names.domain)
        settings = self._node.settings.of_kind(PublishedPort)
        project = project_label(container.labels.project)
        return queued(request._replace(name=name), self._catalog, settings, project)

    def _addresses_with(self, request: PortRequest) -> set[IPv4Address]:
        """The addresses of the containers that have exactly this request."""
        return {IPv4Address(each.address) for each in self._catalog.requests(request.port).get(request, ())}

    @property
    def _catalog(self) -> PortCatalog:
        return PortCatalog.of(self._names.nameserver, self._node.containers)

    def forget(self, container_id: str) -> None:
        self._logged.pop(container_id, None)
        self._chosen.pop(container_id, None)

    def unapplied(self) -> list[Unapplied]:
        found: list[Unapplied] = []
        for container in self._inventory.active():
            backend = self._from_label(container, self._inventory.endpoints_of(container))
            found += backend.unapplied
            if backend.requests and not self._names.domain:
                reason = "publishes no port, because this host runs with --no-dns"
                found.append(Unapplied(label_of(LABEL, container.shown), reason, "turn DNS on"))
        return found


def _is_outside_project(container: ContainerInfo, endpoint: Endpoint) -> bool:
    return not (container.labels.project and belongs_to(endpoint.network, container.labels.project))
