"""Collects which published ports each project's containers on this host request and serve.

A container *requests* the ports in its labels, even while it is stopped, and *serves* them while it is a
running backend. If several services request one port, they form a *queue* (``resources.port_queue``).
"""

from collections.abc import Iterable

from tulle.core.containers.inventory import ContainerInfo
from tulle.node.node import Node
from tulle.resources.channel import PublishedPort
from tulle.resources.containers.port_owners import port_in, requested_ports
from tulle.resources.containers.port_plan import PortUse
from tulle.resources.containers.record import Claim, ClaimKind
from tulle.resources.port_catalog import PortCatalog
from tulle.resources.port_forms import Port
from tulle.resources.port_queue import InQueue, queue_of


class PortObserver:
    """Provides the ``PortUse`` for each plan. All containers without a project share the project ""."""

    def __init__(self, node: Node) -> None:
        self._node, self._channel, self._me = node, node.containers, node.hosts.me
        self._requested: dict[str, dict[str, list[Port]]] = {}  # by project and container ID
        self._followed: dict[str, set[Port]] = {}
        """By project: the ports that it requested or claimed here at the last look."""

    def container_changed(self, before: ContainerInfo | None, after: ContainerInfo | None) -> set[str]:
        """Returns the projects that need a new plan."""
        changed = set()
        if before is not None and before.id in self._requested.get(before.labels.project, ()):
            del self._requested[before.labels.project][before.id]
            changed.add(before.labels.project)
        if after is not None and (ports := requested_ports(after.labels)):
            self._requested.setdefault(after.labels.project, {})[after.id] = ports
            changed.add(after.labels.project)
        return changed

    def rivals_of(self, claim: Claim) -> list[str]:
        """The projects that request or claim a port here that overlaps the port of this changed claim."""
        original = claim.about or claim  # a LOST or ENDED claim stands for the claim in its ``about``
        if original.kind is not ClaimKind.PORT or not (port := port_in(original.subject)):
            return []
        return [project for project, ports in self._followed.items() if any(map(port.overlaps, ports))]

    def look(self, project: str) -> PortUse:
        """The project's ports on this host, with the queues of those whose owner is undecided or changing."""
        own = (claim for claim in self._channel.claims(ClaimKind.PORT, project) if claim.host == self._me)
        claimed = {port for claim in own if (port := port_in(claim.subject))}
        containers = self._requested.get(project, {})
        requested = {port for ports in containers.values() for port in ports}
        if not containers:
            self._requested.pop(project, None)
        self._followed.pop(project, None)
        if not (claimed or requested):
            return PortUse()
        self._followed[project] = claimed | requested
        owners = self._channel.port_owners
        served = self._served_ports(containers)
        unowned = [port for port in served if owners.owner(port) is None]
        lost = [port for port in claimed if (owner := owners.owner(port)) and owner.project != project]
        queues = {port: self._queue(port) for port in (*unowned, *lost)}
        return PortUse(owners=owners, requested=sorted(requested), served=served, queues=queues)

    def _served_ports(self, container_ids: Iterable[str]) -> list[Port]:
        """The ports in the records of these containers, without stopped containers and second copies."""
        records = filter(None, (self._channel.get(self._me, container_id) for container_id in container_ids))
        serving = (each for each in records if each.runs and not each.is_second_copy)
        backends = (backend for each in serving for endpoint in each.endpoints for backend in endpoint.ports)
        return sorted({port for backend in backends if (port := port_in(backend.port))})  # None: invalid

    def _queue(self, port: Port) -> list[InQueue] | None:
        """None without DNS, and while a new daemon still learns the other hosts' containers."""
        if (names := self._node.names) is None or names.is_learning:
            return None
        return queue_of(
            port, PortCatalog.of(names, self._node.containers), self._node.settings.of_kind(PublishedPort)
        )
