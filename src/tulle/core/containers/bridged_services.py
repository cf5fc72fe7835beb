"""Finds the Compose services that a container reaches only over one of Docker's own networks.

For example, a project keeps ``db`` on its bridge, and puts only its front end on a tulle network. Another
project has a ``db`` on that tulle network. The front end must still reach its own project's ``db``, so
tulle's DNS server leaves that name to Docker's resolver. ``DnsViews`` gets such names from ``names_for``.

A bridge here is any network of another driver than tulle's.
"""

from tulle.core.containers.inventory import ContainerInfo, Inventory
from tulle.networks.endpoints import Endpoint, Endpoints


class BridgedServices:
    def __init__(self, inventory: Inventory, endpoints: Endpoints) -> None:
        self._inventory, self._endpoints = inventory, endpoints
        self._projects: dict[str, dict[str, ContainerInfo]] = {}
        """The *members* of each project by container id: its containers that are on a bridge."""
        self._with_links: dict[str, ContainerInfo] = {}  # the containers with Docker's ``--link``, by id

    def start(self) -> None:
        """Read the inventory of containers. Call it when all endpoints of the previous daemon are known."""
        for container in self._inventory:
            self.update(container, container)

    def update(self, before: ContainerInfo | None, after: ContainerInfo | None) -> list[ContainerInfo]:
        """Follow a change of the inventory. Returns the containers whose ``names_for`` may have changed."""
        changed = after or before
        if changed is None:
            return []
        self._with_links.pop(changed.id, None)
        if after is not None and after.links:
            self._with_links[after.id] = after
        if not changed.labels.project:
            return []
        new_member = after if after is not None and self._bridges(after) else None
        return self._replace_member(changed.labels.project, changed.id, new_member)

    def _replace_member(
        self, project: str, container_id: str, new: ContainerInfo | None
    ) -> list[ContainerInfo]:
        """Store a member of a project, or remove it if ``new`` is None.

        Returns the other members if this member's names or networks have changed, and otherwise nothing.
        """
        members = self._projects.pop(project, {})
        old = members.pop(container_id, None)
        affected = list(members.values()) if _name_and_interfaces(old) != _name_and_interfaces(new) else []
        if new is not None:
            members[new.id] = new
        if members:  # a project without members stays removed
            self._projects[project] = members
        return affected

    def names_for(self, endpoint: Endpoint) -> frozenset[str]:
        """The DNS names to leave to Docker when the container of this endpoint queries them.

        They belong to the services of its project with which it shares a bridge, but no tulle network. Until
        Docker has described the container, its project is unknown. The result is then every name that could
        qualify: the names of all bridged services, and of all links.
        """
        client = self._inventory.of(endpoint)
        if client is None or client.labels.pending:
            return self._all_names()
        members = self._projects.get(client.labels.project, {})
        if client.id not in members:
            return frozenset()
        bridges = self._bridges(client)
        tulle_networks = {interface.network_id for interface in client.interfaces} - bridges
        names: set[str] = set()
        for member in members.values():
            networks = {interface.network_id for interface in member.interfaces}
            shares_bridge = not networks.isdisjoint(bridges)
            if shares_bridge and networks.isdisjoint(tulle_networks):
                names |= _names(member, bridges)
                names.update(alias for alias, target in client.links if target == member.name)
        return frozenset(names)

    def _all_names(self) -> frozenset[str]:
        members = (member for project in self._projects.values() for member in project.values())
        names = {name for member in members for name in _names(member, self._bridges(member))}
        names.update(alias for container in self._with_links.values() for alias, _ in container.links)
        return frozenset(names)

    def _bridges(self, container: ContainerInfo) -> set[str]:
        """The ids of a container's networks that have another driver than tulle's."""
        # Only an interface on a tulle network has an endpoint.
        foreign = (interface for interface in container.interfaces if not self._endpoints.at(interface.veth))
        return {interface.network_id for interface in foreign}


def _name_and_interfaces(container: ContainerInfo | None) -> object:
    """The fields that decide a container's names, for comparison."""
    return container and (container.name, container.interfaces)


def _names(container: ContainerInfo, networks: set[str]) -> set[str]:
    """A container's name and its aliases on these networks."""
    there = (interface for interface in container.interfaces if interface.network_id in networks)
    return {name for interface in there for name in (container.name, *interface.aliases)}
