"""Finds the two mistakes with networks after which ``project up`` would start services that miss each other.

- A network in the Compose file is still a bridge, although its services run on different hosts.
- Compose has connected containers to a changed network without their service names.
"""

from collections.abc import Iterator, Sequence

import msgspec

from tulle.cli.project import docker
from tulle.errors import UserError
from tulle.resources.containers.placement import Plan
from tulle.resources.labels import PROJECT, SERVICE
from tulle.text import some_of

_BRIDGE = "", "bridge"


class _Network(msgspec.Struct, frozen=True, rename="pascal"):
    name: str
    driver: str


class _Endpoint(msgspec.Struct, frozen=True, rename="pascal"):
    aliases: list[str] | None = None


class _Settings(msgspec.Struct, frozen=True, rename="pascal"):
    networks: dict[str, _Endpoint] | None = None


class _Connected(docker.Container, frozen=True, rename="pascal"):
    network_settings: _Settings = _Settings()


def check_bridges(project: docker.Project, plan: Plan, starting: Sequence[str]) -> list[str]:
    """Raise UserError if a ``starting`` service depends on a service on another host, and shares only bridges
    with it. Without ``depends_on``, the two may not need each other, so the result is a warning."""
    hosts = {each.service: each.hosts for each in plan.services if each.hosts and not each.is_here}
    warnings: dict[str, str] = {}  # one for each network
    for service, other, key in _separated(project, starting, list(hosts)):
        remedy = "give it `driver: tulle` in the Compose file on all hosts"
        if project.networks[key].external:
            remedy = "replace it on all hosts with a network from `tulle network create`"
        text = (
            f"{service} cannot reach {other} on {some_of(hosts[other])}, because their network {key} is a"
            f" bridge; {remedy}"
        )
        if _needs(project, service, other):
            raise UserError(f"{text}. Nothing was changed", 409)
        warnings.setdefault(key, text)
    return list(warnings.values())


def _needs(project: docker.Project, service: str, other: str) -> bool:
    dependency = project.services[service].depends_on.get(other)
    return dependency is not None and not dependency.is_job


def _separated(
    project: docker.Project, here: Sequence[str], elsewhere: Sequence[str]
) -> Iterator[tuple[str, str, str]]:
    """The pairs of a service here and one elsewhere that share only bridges, with the key of one bridge."""
    unspecified = {key: each for key, each in project.networks.items() if each.driver in _BRIDGE}
    if not (here and elsewhere and unspecified):
        return
    # Compose uses an existing network, such as an external one, whatever its driver.
    names = [each.name for each in unspecified.values()]
    drivers = {each.name: each.driver for each in docker.inspect("network", names, _Network)}
    bridges = {
        key
        for key, each in unspecified.items()
        if drivers.get(each.name) == "bridge" or (each.name not in drivers and not each.external)
    }
    for service in here:
        for other in elsewhere:
            shared = project.services[service].networks.keys() & project.services[other].networks.keys()
            if shared and shared <= bridges:
                yield service, other, min(shared)


def without_service_name(project: docker.Project, services: Sequence[str]) -> list[docker.Container]:
    """The containers of these services that lack their service's name on one of its networks.

    When Compose 5 recreates a changed network, it reconnects the existing containers without their aliases.
    """
    filters = f"--filter=label={PROJECT}={project.name}", "--filter=label=com.docker.compose.oneoff=False"
    container_ids = docker.run("docker", "ps", "-aq", *filters).stdout.split()

    def lacks_name(container: _Connected) -> bool:
        service, endpoints = container.label(SERVICE), container.network_settings.networks or {}
        keys = project.services[service].networks.keys() & project.networks.keys()
        names = {project.networks[key].name for key in keys}
        return any(service not in (endpoints[name].aliases or ()) for name in names & endpoints.keys())

    containers = docker.inspect("container", container_ids, _Connected)
    return [each for each in containers if each.label(SERVICE) in services and lacks_name(each)]
