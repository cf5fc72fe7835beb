"""Finds service names that resolve to the containers of several Compose projects.

Projects often share a network with their proxy, and each has a ``web`` there. That is harmless until a client
resolves ``web`` on that network. So it is reported only if a client has looked it up, or if another service
of one of the projects would get it from there, because it has no other network with that name.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from ipaddress import IPv4Address

from tulle.core.containers.inventory import ContainerInfo
from tulle.names.catalog import Catalog, Kind, Record
from tulle.names.directory import Directory
from tulle.names.hostname import wire_form
from tulle.names.visible import VisibleNames
from tulle.resources.unapplied import Unapplied
from tulle.text import some_of

_REPLICA = re.compile(r"(?P<stem>.+)[-_]\d+")


def shared_service_names(
    directory: Directory, local: Callable[[IPv4Address], ContainerInfo | None], exists: Callable[[str], bool]
) -> dict[str, set[str]]:
    """The projects of each fully qualified service name that several projects have. ``local`` returns the
    container of this host with an address. ``exists``: whether another host has a project with a name."""
    catalog, projects = Catalog(directory), defaultdict[str, set[str]](set)
    for address in directory.named_addresses():
        records = [record for record in catalog.at(address) if record.kind is Kind.NAME]
        if len(records) > 1:  # a service has at least its own name and its container's
            announced = catalog.project_of(records[0].origin, records[0].container, address)
            for name, project in _services(records, local(records[0].ip), announced, exists):
                projects[name].add(project)
    return {name: found for name, found in projects.items() if len(found) > 1}


def _services(
    records: Sequence[Record], container: ContainerInfo | None, announced: str, exists: Callable[[str], bool]
) -> Iterator[tuple[str, str]]:
    """The service names among the DNS records of one container, each with its project.

    ``container`` is None on another host. Then the names show the service ``web`` of the project ``shop``:

    - Compose: ``web`` and ``shop-web-1``, if ``shop`` exists: a ``container_name`` can look the same.
    - Nomad: ``web`` and ``shop-web``, and the host has ``announced`` the project in a DNS record.
    """
    full_names = {record.name.lower().partition(".")[0]: record.name.lower() for record in records}
    if container is not None:
        service, project = container.labels.service.lower(), container.labels.project
        if project and service in full_names:
            yield full_names[service], project
        return
    with_hyphens = {name.replace("_", "-") for name in full_names}
    for group in full_names:
        if announced and f"{announced}-{group}".replace("_", "-") in with_hyphens:
            yield full_names[group], announced
    for replica in filter(None, map(_REPLICA.fullmatch, full_names)):
        services = [name for name in full_names if replica["stem"].endswith((f"-{name}", f"_{name}"))]
        service = max(services, key=len, default="")
        if service and exists(project := replica["stem"][: -len(service) - 1]):
            yield full_names[service], project


def mixed_projects(
    shared: dict[str, set[str]],
    domain: str,
    containers: Sequence[ContainerInfo],
    names_for: Callable[[ContainerInfo], VisibleNames | None],
    looked_up: set[bytes],
) -> Iterator[Unapplied]:
    """Warnings for the ``shared`` names that affect this host's ``containers``, or that clients have
    ``looked_up``. ``names_for`` returns the DNS names that a container sees.
    """
    for name, projects in sorted(shared.items()):
        service, registered = name.partition(".")[0], wire_form(name)
        bare_name = wire_form(f"{service}.{domain}")  # what a lookup of just the service asks for
        affected = [
            container.shown
            for container in containers
            if container.labels.project in projects
            and container.labels.service.lower() != service
            and (names := names_for(container)) is not None
            and not names.is_reserved(bare_name)  # otherwise its own project's name hides the others
            and names.find(bare_name).registered == registered
        ]
        if affected or registered in looked_up:
            zone = name.removesuffix(domain).removeprefix(service).strip(".")
            yield Unapplied(
                f"the name {service} on {f'the network {zone}' if zone else 'the shared network'}",
                f"resolves to containers of the projects {some_of(sorted(projects))} for"
                f" {some_of(affected) or 'a client on this host'}",
                "rename the service in one project, or let clients use their project's own network or alias",
            )
