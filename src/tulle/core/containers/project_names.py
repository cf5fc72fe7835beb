"""Follows the names that the Compose projects of this host have defined, here and on other hosts."""

from collections.abc import Callable, Iterable

from tulle.core.containers.inventory import ContainerInfo, Inventory
from tulle.mesh.peername import PeerName
from tulle.names.projects import Project, words_for
from tulle.networks.endpoints import Endpoint
from tulle.networks.host_advertisements import Fact, project_has
from tulle.node.node import Node


class ProjectNames:
    """A project has a name for as long as it has a container with that name, running or not."""

    def __init__(
        self, node: Node, inventory: Inventory, advertise: Callable[[str, Iterable[Fact]], None], shared: str
    ) -> None:
        """``shared`` is what engines call the shared network."""
        self._node, self._inventory, self._advertise, self._shared = node, inventory, advertise, shared
        self._local: dict[str, dict[str, frozenset[str]]] = {}
        """The words by project and container ID."""
        self._remote: dict[str, dict[PeerName, set[str]]] = {}
        """The words by project and host. Those of a failed host stay: its services are only stopped."""
        self._projects: dict[str, Project] = {}

    def start(self) -> None:
        for container in self._inventory:
            self.update(container, container)

    def update(self, before: ContainerInfo | None, after: ContainerInfo | None) -> list[ContainerInfo]:
        """Follow a change of the inventory. Returns the containers whose ``project_of`` has changed."""
        changed = after or before
        if changed is None or not (project := changed.labels.project):
            return []
        local = self._local.setdefault(project, {})
        words = words_for(project, changed.labels.service, changed.aliases, changed.name, changed.id)
        if after is None:
            local.pop(changed.id, None)
        else:
            local[changed.id] = words
        advertised = words if after is not None and self._uses_tulle(after) else ()
        self._advertise(changed.id, [project_has(project, word) for word in advertised])
        known = self._projects.pop(project, None)
        if not local:
            del self._local[project]
            self._remote.pop(project, None)
            return []
        self._merge(project)
        return [] if known == self._projects[project] else list(filter(None, map(self._inventory.get, local)))

    def networks_changed(self) -> None:
        """Other hosts may have advertised other names."""
        for project in self._local:
            self._merge(project)

    def project_of(self, endpoint: Endpoint) -> Project:
        """Without the client's own aliases: it shares these on purpose, as in a database cluster."""
        client = self._inventory.of(endpoint)
        if client is None or (project := self._projects.get(client.labels.project)) is None:
            return Project()
        return Project(project.names.difference(map(str.lower, client.aliases)), project.members)

    def _merge(self, project: str) -> None:
        remote = self._remote.get(project, {})
        if self._node.networks is not None:
            remote |= self._node.networks.hosts.project_words(project)
        self._remote[project] = {host: words for host, words in remote.items() if words}
        self._projects[project] = Project.of(
            set[str]().union(*self._local[project].values(), *remote.values())
        )

    def _uses_tulle(self, container: ContainerInfo) -> bool:
        """Projects on the bridges of two hosts are unrelated, even if they have the same name."""
        if self._inventory.endpoints_of(container) or self._shared in container.networks:
            return True
        channel = self._node.networks
        names = (name.removesuffix(f".{self._shared}") for name in container.networks)
        return channel is not None and any(map(channel.find, names))
