"""Finds service names that resolve to the containers of several Compose projects.

Projects often share a network with their reverse proxy, and each may have a service ``web`` there. That is
harmless until a client resolves ``web`` on that network, and gets the containers of all projects. So the name
is reported only in two cases:

- A client has looked it up.
- Another service of one of the projects would resolve it there, because none of its other networks has a
  ``web``.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence

from tulle.core.containers.inventory import ContainerInfo
from tulle.names.catalog import when_ready
from tulle.names.directory import Directory
from tulle.names.hostname import wire_form
from tulle.names.visible import VisibleNames
from tulle.resources.containers.endpoint_index import EndpointIndex
from tulle.resources.unapplied import Unapplied
from tulle.text import some_of


def shared_service_names(directory: Directory, endpoints: EndpointIndex) -> dict[str, set[str]]:
    """The projects of each fully qualified service name that several projects have in DNS."""
    projects = defaultdict[str, set[str]](set)
    for address, at_address in endpoints.by_address.items():
        for endpoint in at_address:
            # ``endpoint.name`` is the service name in the container's record. It applies only while DNS has
            # that name for the container, ready or not: ``when_ready`` strips the prefix ``_unhealthy.``.
            own_entries = (key for key in directory.at(address) if endpoint.has(key))
            dns_names = (when_ready(key.hostname.lower()) for key in own_entries)
            if endpoint.project and endpoint.name in dns_names:
                projects[endpoint.name].add(endpoint.project)
    return {name: found for name, found in projects.items() if len(found) > 1}


def mixed_projects(
    shared: dict[str, set[str]],
    domain: str,
    containers: Sequence[ContainerInfo],
    names_for: Callable[[ContainerInfo], VisibleNames | None],
    looked_up: set[bytes],
) -> Iterator[Unapplied]:
    """Warnings for the ``shared`` names that affect this host's ``containers``, or that are in ``looked_up``.

    ``shared`` is the result of ``shared_service_names``. ``looked_up`` has the names that clients have
    queried, in DNS wire form. ``names_for`` returns the DNS names that a container sees.
    """
    for name, projects in sorted(shared.items()):
        # For example, ``name`` is web.proxy.DOMAIN: the service web on the network proxy. A lookup of just
        # "web" asks for web.DOMAIN, and ``find`` tells which network's name answers that for a container.
        service, full_name = name.partition(".")[0], wire_form(name)
        bare_name = wire_form(f"{service}.{domain}")
        affected = [
            container.shown
            for container in containers
            if container.labels.project in projects
            and container.labels.service.lower() != service
            and (names := names_for(container)) is not None
            and not names.is_reserved(bare_name)  # if reserved, it gets only its own project's containers
            and names.find(bare_name).registered == full_name
        ]
        if affected or full_name in looked_up:
            zone = name.removesuffix(domain).removeprefix(service).strip(".")
            yield Unapplied(
                f"the name {service} on {f'the network {zone}' if zone else 'the shared network'}",
                f"resolves to containers of the projects {some_of(sorted(projects))} for"
                f" {some_of(affected) or 'a client on this host'}",
                "rename the service in one project, or let clients use their project's own network or alias",
            )
