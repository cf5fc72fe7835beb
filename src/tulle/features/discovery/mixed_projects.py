"""Finds service names that resolve to the containers of several Compose projects.

Projects often share a network with their proxy, and each has a ``web`` there. That is harmless until a client
gets the name from that network: another service of one of the projects, which has no other network with the
name, or any client that has looked it up.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence

from tulle.core.containers.inventory import ContainerInfo
from tulle.core.containers.service_names import LocalContainer, services_at
from tulle.names.catalog import Catalog
from tulle.names.directory import Directory
from tulle.names.hostname import wire_form
from tulle.names.short_names import some_of
from tulle.names.visible import VisibleNames
from tulle.resources.unapplied import Unapplied


def shared_service_names(directory: Directory, local: LocalContainer) -> dict[str, set[str]]:
    """The projects of each fully qualified service name that several projects have."""
    catalog, projects = Catalog(directory), defaultdict[str, set[str]](set)
    for address in directory.named_addresses():
        for name, project in services_at(catalog, address, local):
            projects[name].add(project)
    return {name: found for name, found in projects.items() if len(found) > 1}


def mixed_projects(
    shared: dict[str, set[str]],
    domain: str,
    containers: Sequence[ContainerInfo],
    names_for: Callable[[ContainerInfo], VisibleNames | None],
    looked_up: set[bytes],
) -> Iterator[Unapplied]:
    """The ``shared`` names that affect this host's ``containers``, or that clients have ``looked_up``."""
    for name, projects in sorted(shared.items()):
        service, registered = name.partition(".")[0], wire_form(name)
        affected = [
            container.shown
            for container in containers
            if container.labels.project in projects
            and container.labels.service.lower() != service
            and (names := names_for(container)) is not None
            and not names.is_reserved(wire_form(f"{service}.{domain}"))
            and names.find(wire_form(f"{service}.{domain}")).registered == registered
        ]
        if affected or registered in looked_up:
            zone = name.removesuffix(domain).removeprefix(service).strip(".")
            yield Unapplied(
                f"the name {service} on {f'the network {zone}' if zone else 'the shared network'}",
                f"resolves to containers of the projects {some_of(sorted(projects))} for"
                f" {some_of(affected) or 'a client on this host'}",
                "rename the service in one project, or let clients use their project's own network or alias",
            )
