"""Keeps a published port with its Compose project, even while the project has no running container.

A host claims a port for a project when it runs a backend there. The start of another project's container that
asks for the port is refused. If such a container runs anyway, as after a partition, it *waits*: it gets no
new connections, even while the owner has no backend.

Containers without a project claim their ports too, but a project's container may start and wait for those.

A claim ends ``KEPT_SECONDS`` after its host's last container with that port was removed. A claim that has
lost ends immediately, except in a handover by ``tulle project claim``: that has no gap, because the previous
project serves until the new owner has a ready backend.
"""

from msgspec import structs

from tulle.core.containers.inventory import ContainerInfo
from tulle.core.containers.records import ContainerRecords
from tulle.core.node.runner import NodeRunner
from tulle.errors import UserError
from tulle.host.concurrency.checks import Check
from tulle.host.concurrency.timers import Timers
from tulle.node.hosts import Role
from tulle.problems import Code, Problem
from tulle.resources.channel import PublishedPort
from tulle.resources.containers.claims import FIRST, KEPT_SECONDS, aged
from tulle.resources.containers.dns_records import project_label
from tulle.resources.containers.port_owners import PortOwners, new_claim, port_in
from tulle.resources.containers.record import BackendPort, Claim, ClaimKind, ContainerRecord
from tulle.resources.port_claims import WAITING
from tulle.resources.port_forms import LABEL, Port, parse_ports, ports_in_label
from tulle.resources.port_queue import InQueue, first_project, queue_of

KEPT_WITHOUT_PROJECT = 30.0
"""Seconds for containers without a project: longer than a restart that recreates one, as with a Quadlet."""
_PACE, _RECHECK = 0.1, 5.0
"""Seconds between two passes: at least, and at most while a claim waits for other hosts."""


class PortOwnership:
    def __init__(self, runner: NodeRunner, records: ContainerRecords) -> None:
        self._runner, self._node, self._records = runner, runner.node, records
        self._channel, self._me = runner.node.containers, runner.node.mesh.self_name
        self._asking: dict[str, tuple[ContainerInfo, list[Port]]] = {}
        """This host's containers whose label has ports, running or not, by ID."""
        self._cached = -1, PortOwners(())  # with the generation of the claims
        self._timers = Timers()
        self._awaits_names = False  # whether a change of the DNS names may begin or end a claim
        self.check = Check("the list of claims on ports", self._reconcile, pace=_PACE)

    @property
    def _owners(self) -> PortOwners:
        if self._cached[0] != self._channel.claims_generation:
            self._cached = self._channel.claims_generation, PortOwners.of(self._channel)
        return self._cached[1]

    def container_changed(self, container_id: str, container: ContainerInfo | None) -> None:
        """``container`` is None if it was removed."""
        was_asking = self._asking.pop(container_id, None) is not None
        if container is not None and (ports := self._ports_of(container)):
            self._asking[container_id] = container, ports
        if was_asking or container_id in self._asking:
            self.check.request()

    def names_changed(self) -> None:
        if self._awaits_names:
            self.check.request()

    def refusal(self, container: ContainerInfo) -> str:
        """Why a container must not start; "" if no other project has its ports."""
        if not container.labels.own or self._is_connected(container):
            return ""
        project = container.labels.project
        for port in self._ports_of(container):
            if owner := self._other_owner(port, project):
                remedy = self._remedy(port, project, owner)
                return f"port {port} of all hosts belongs to the project {owner}; {remedy}"
        return ""

    def complete_record(self, record: ContainerRecord) -> ContainerRecord:
        """Take the ports of other projects out of their queues."""
        if not any(endpoint.ports for endpoint in record.endpoints):
            return record
        self.check.request()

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
        other_port, subject = f"choose another port in the label {LABEL}", new_claim(port, project).subject
        if project:
            return (
                f"{other_port}, or hand the port over with `tulle project claim {project} --port {subject}`"
            )
        if not owner or any(record.runs for record in self._channel.of_project(owner)):
            return other_port
        return f"{other_port}, or free the port with `tulle project release {owner} --port {subject}`"

    def _is_connected(self, container: ContainerInfo) -> bool:
        """Whether it runs on a tulle network. A Podman container counts as running while it starts."""
        record = self._channel.get(self._me, container.id) if container.runs else None
        return record is not None and record.runs

    def _ports_of(self, container: ContainerInfo) -> list[Port]:
        """Empty if its label is invalid, which ``PublishLabels`` reports."""
        if container.labels.one_off or not (text := container.labels.own.get(LABEL, "").strip()):
            return []
        try:
            return [port for port, _ in parse_ports(ports_in_label(text))]
        except UserError:
            return []

    def _blocking(self, backend: BackendPort, record: ContainerRecord) -> Claim | None:
        port = port_in(backend.port)
        return self._owners.blocking(port, record.project, self._me) if port is not None else None

    def _other_owner(self, port: Port, project: str) -> str:
        """The other project that has a port, or "". Only DNS shows the projects of hosts with 0.15."""
        if self._owners.owner(port) is not None:
            claim = self._owners.blocking(port, project, self._me)
            return claim.project if claim is not None else ""
        first = first_project(self._queue(port))
        return "" if first == project_label(project) else first

    def _queue(self, port: Port) -> list[InQueue]:
        names, settings = self._node.names, self._node.settings.of_kind(PublishedPort)
        return queue_of(port, names.directory, names.domain, settings) if names is not None else []

    def _backends(self) -> list[tuple[ContainerRecord, Port, BackendPort]]:
        """Each port of each running container of this host."""
        records = filter(None, (self._channel.get(self._me, container_id) for container_id in self._asking))
        return [
            (record, port, backend)
            for record in records
            if record.runs and not record.is_second_copy
            for endpoint in record.endpoints
            for backend in endpoint.ports
            if (port := port_in(backend.port)) is not None
        ]

    def _reconcile(self) -> float | None:
        self._awaits_names = False
        if self._node.hosts[self._me].role is not Role.EPHEMERAL:  # others would ignore its claims
            self._update_claims()
        for record, _, backend in self._backends():
            if (backend.place == WAITING) != (self._blocking(backend, record) is not None):
                self._records.refresh(record.id)
        self._runner.pump_soon()
        return min([*self._timers.end_pass(), *([_RECHECK] if self._awaits_names else [])], default=None)

    def _update_claims(self) -> None:
        """All decisions use the claims from before this pass. A change causes another pass."""
        owners, in_use = self._owners, dict[str, list[Port]]()
        for container, ports in self._asking.values():
            in_use.setdefault(container.labels.project, []).extend(ports)
        for claim in self._channel.claims(ClaimKind.PORT):
            if claim.host == self._me and owners.endings.of(claim):
                self._channel.release(claim)
        held = {(claim.project, claim.subject) for _, claim in owners.of_host(self._me)}
        for port, claim in owners.of_host(self._me):
            is_used = any(map(port.overlaps, in_use.get(claim.project, ())))
            kept = KEPT_SECONDS if claim.project else KEPT_WITHOUT_PROJECT
            if not is_used and self._timers.is_due(("unused", claim.project, port), kept):
                self._channel.release(claim)
            else:
                self._follow_owner(port, claim, owners.owner(port) or claim)
        for record, port, backend in self._backends():
            claim = owners.endings.renewed(new_claim(port, record.project))
            if (claim.project, claim.subject) not in held:
                self._begin(port, claim, owners.owner(port), has_queued=backend.place > 0)

    def _begin(self, port: Port, claim: Claim, owner: Claim | None, has_queued: bool) -> None:
        """Claim a port that is the project's on another host, or in whose queue the project is first."""
        if owner is not None:
            if owner.project == claim.project:
                self._channel.claim(_with_rank(claim, owner))
            return
        is_first = first_project(self._queue(port)) == project_label(claim.project)
        if is_first and self._knows_rivals(has_queued):
            self._channel.claim(claim)
        else:
            self._awaits_names = True

    def _knows_rivals(self, has_queued: bool) -> bool:
        """Whether no other project can be first in a queue without this host knowing. A host with 0.15 makes
        no claims, so the project behind which a backend has queued may only be out of reach."""
        if self._node.names is None or self._node.names.is_learning:
            return False
        return not has_queued or all(self._channel.reports(host.id) for host in self._node.hosts.all())

    def _follow_owner(self, port: Port, claim: Claim, owner: Claim) -> None:
        """End a claim that has lost. Raise the rank of one that wins, so that a newcomer cannot beat it."""
        if owner.project != claim.project:
            is_handover = owner.generation > claim.generation >= FIRST
            label, queue = project_label(owner.project), self._queue(port)
            if is_handover and not any(entry.is_ready and entry.project == label for entry in queue):
                self._awaits_names = True
            else:
                self._channel.release(claim)
            return
        self._channel.claim(
            aged(_with_rank(claim, owner), self._timers.is_due, is_in_use=True, has_contact=True)
        )


def _with_rank(claim: Claim, owner: Claim) -> Claim:
    """All hosts of a project have its best rank, so it keeps that when one of them gives the port up."""
    return structs.replace(claim, generation=owner.generation, tenure=owner.tenure)


def _shown(project: str) -> str:
    return f"the project {project}" if project else "a container without a project"
