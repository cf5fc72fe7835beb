"""Keeps other projects' containers from a published port that a Compose project has claimed.

The start of such a container is refused. If it runs anyway, as after a partition, it *waits*: it gets no new
connections, even while the owner has no backend.

A container without a project claims its ports too, as the project "". Such a claim refuses no start: a
project's container that wants the port starts, and waits.

The services that want a port form its *queue* (``resources.port_queue``), and the first one gets the port. A
``BackendPort`` is one published port in a container's record. Its ``place`` is its position in that queue, or
``WAITING`` if it waits for another project's claim.

This module only reads the claims. ``features/claims`` makes and ends them.
"""

from msgspec import structs

from tulle.control_characters import shell_word
from tulle.core.containers.inventory import ContainerInfo
from tulle.core.containers.records import ContainerRecords
from tulle.node.hosts import Role
from tulle.node.node import Node
from tulle.problems import Code, Problem
from tulle.resources.channel import PublishedPort
from tulle.resources.containers.dns_records import project_label
from tulle.resources.containers.port_owners import new_claim, port_in, requested_ports
from tulle.resources.containers.record import BackendPort, Claim, ContainerRecord
from tulle.resources.port_catalog import PortCatalog
from tulle.resources.port_claims import WAITING
from tulle.resources.port_forms import LABEL, Port
from tulle.resources.port_queue import first_project, queue_of


class PortOwnership:
    """Applies the claims on ports to this host's containers: refuses starts, and makes backends wait."""

    def __init__(self, node: Node, records: ContainerRecords) -> None:
        self._node, self._records = node, records
        self._channel = node.containers  # the container records and claims of all hosts
        self._me = node.mesh.self_name
        self._publishing: set[str] = set()
        """The IDs of this host's containers whose records have had ports."""

    def forget(self, container_id: str) -> None:
        self._publishing.discard(container_id)

    def claims_changed(self) -> None:
        """Rebuild the records of the backends that must begin or stop waiting."""
        for record, _, backend in self._backends():
            is_waiting, must_wait = backend.place == WAITING, self._blocking(backend, record) is not None
            if is_waiting != must_wait:
                self._records.refresh(record.id)

    def refusal(self, container: ContainerInfo) -> str:
        """Why a container must not start; "" if no other project has its ports."""
        # Only its ``own`` labels can publish ports, not the labels of its image.
        if not container.labels.own or self._is_connected(container):
            return ""
        project = container.labels.project
        for port in requested_ports(container.labels):
            if owner := self._other_owner(port, project):
                return (
                    f"port {port} of all hosts belongs to the project {owner} (see `tulle project ls`);"
                    f" {self._remedy(port, project, owner)}"
                )
        return ""

    def complete_record(self, record: ContainerRecord) -> ContainerRecord:
        """Give the place ``WAITING`` to each of the record's ports that another project owns."""
        if not any(endpoint.ports for endpoint in record.endpoints):
            return record
        self._publishing.add(record.id)

        def placed(backend: BackendPort) -> BackendPort:
            return structs.replace(backend, place=WAITING) if self._blocking(backend, record) else backend

        endpoints = (structs.replace(each, ports=tuple(map(placed, each.ports))) for each in record.endpoints)
        return structs.replace(record, endpoints=tuple(endpoints))

    def problems(self) -> list[Problem]:
        return [
            Problem(
                Code.PORT_CONFLICT,
                f"port {port} belongs to {_shown(owner.project)}, so the container {record.name} gets no"
                " new connections there",
                self._remedy(port, record.project, owner.project),
            )
            for record, port, backend in self._backends()
            if (owner := self._blocking(backend, record)) is not None
        ]

    def _remedy(self, port: Port, project: str, owner: str) -> str:
        """Advice for a container of ``project`` that wants the port of ``owner``. Either may be ""."""
        other_port = f"choose another port in the label {LABEL}"
        option = f"--port {shell_word(new_claim(port, project).subject)}"
        if self._node.hosts[self._me].role is Role.EPHEMERAL:  # it can neither make nor end a claim
            return other_port
        if project:
            command = f"tulle project claim {shell_word(project)} {option}"
            return f"{other_port}, or hand the port over with `{command}`"
        if not owner or any(record.runs for record in self._channel.of_project(owner)):
            return other_port
        return f"{other_port}, or free the port with `tulle project release {shell_word(owner)} {option}`"

    def _is_connected(self, container: ContainerInfo) -> bool:
        """Whether a container already runs on a tulle network. Its state alone does not tell, because the
        inventory has a Podman container as running while it still starts."""
        record = self._channel.get(self._me, container.id) if container.runs else None
        return record is not None and record.runs

    def _blocking(self, backend: BackendPort, record: ContainerRecord) -> Claim | None:
        """The claim because of which a backend must wait, if there is one."""
        port = port_in(backend.port)
        return self._channel.port_owners.blocking(port, record.project, self._me) if port else None

    def _other_owner(self, port: Port, project: str) -> str:
        """The project that keeps ``project`` from a port; "" if none does, or if the owner has no project.

        A claim decides, if there is one. Otherwise the first project in the port's queue has the port,
        because ephemeral hosts make no claims.
        """
        owners, names = self._channel.port_owners, self._node.names
        if owners.owner(port) is not None or names is None:
            claim = owners.blocking(port, project, self._me)
            return claim.project if claim is not None else ""
        settings = self._node.settings.of_kind(PublishedPort)  # the ports from `tulle port add`
        queue = queue_of(port, PortCatalog.of(names, self._node.containers), settings)
        first = first_project(queue)  # the queue has each project in the form of a DNS label
        return "" if first == project_label(project) else first

    def _backends(self) -> list[tuple[ContainerRecord, Port, BackendPort]]:
        """Each published port of this host's running containers, as a parsed ``Port`` and as in the record.

        Second copies are left out: another host has their data, so they serve no ports.
        """
        records = filter(None, (self._channel.get(self._me, each) for each in sorted(self._publishing)))
        return [
            (record, port, backend)
            for record in records
            if record.runs and not record.is_second_copy
            for endpoint in record.endpoints
            for backend in endpoint.ports
            if (port := port_in(backend.port)) is not None
        ]


def _shown(project: str) -> str:
    return f"the project {project}" if project else "a container without a project"
