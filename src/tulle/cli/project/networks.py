"""Finds the mistakes with networks after which ``project up`` would start services that miss each other.

- A network in the Compose file is still a bridge, although its services run on different hosts.
- Compose would keep a bridge, although the Compose file now gives that network tulle's driver.
- Compose has connected containers to a changed network without their service names.
"""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from tulle.cli.project import docker
from tulle.errors import UserError
from tulle.networks.definitions import CONFIG_HASH
from tulle.resources.containers.placement import Plan
from tulle.resources.labels import SERVICE
from tulle.runtimes.docker.plugin.driver_names import DRIVER
from tulle.text import some_of

_BRIDGE = "", "bridge"


class Network(msgspec.Struct, frozen=True, rename="pascal"):
    name: str
    driver: str
    labels: dict[str, str] | None = None


class _Endpoint(msgspec.Struct, frozen=True, rename="pascal"):
    aliases: list[str] | None = None


class _Settings(msgspec.Struct, frozen=True, rename="pascal"):
    networks: dict[str, _Endpoint] | None = None


class _Connected(docker.Container, frozen=True, rename="pascal"):
    network_settings: _Settings = _Settings()


def existing(project: docker.Project) -> dict[str, Network]:
    """The project's networks that this host's engine has, by name."""
    names = [each.name for each in project.networks.values()]
    return {each.name: each for each in docker.inspect("network", names, Network)}


def check_bridges(
    project: docker.Project, found: Mapping[str, Network], plan: Plan, starting: Sequence[str]
) -> list[str]:
    """Raise UserError if a ``starting`` service depends on a service on another host, and shares only bridges
    with it. Without ``depends_on``, the two may not need each other, so the result is a warning."""
    hosts = {each.service: each.hosts for each in plan.services if each.hosts and not each.is_here}
    warnings: dict[str, str] = {}  # one for each network
    for service, other, key in _separated(project, found, starting, list(hosts)):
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
    return dependency is not None and dependency.required and not dependency.is_job


def _separated(
    project: docker.Project, found: Mapping[str, Network], here: Sequence[str], elsewhere: Sequence[str]
) -> Iterator[tuple[str, str, str]]:
    """The pairs of a service here and one elsewhere that share only bridges, with the key of one bridge."""
    # Compose uses an existing network, such as an external one, whatever its driver.
    bridges = {
        key
        for key, each in project.networks.items()
        if each.driver in _BRIDGE
        and (found[each.name].driver == "bridge" if each.name in found else not each.external)
    }
    for service in here:
        for other in elsewhere:
            shared = project.services[service].networks.keys() & project.services[other].networks.keys()
            if shared and shared <= bridges:
                yield service, other, min(shared)


def kept_bridges(project: docker.Project, found: Mapping[str, Network], services: Sequence[str]) -> list[str]:
    """The names of these services' networks that have tulle's driver in the Compose file, but stay bridges.

    Compose notices a changed definition only by a hash, which it gives to networks since 2.31. It silently
    uses a network without one.
    """
    used = {key for service in services for key in project.services[service].networks}
    names = [each.name for key, each in project.networks.items() if key in used and each.driver == DRIVER]
    kept = (found[name] for name in names if name in found)
    return [each.name for each in kept if each.driver == "bridge" and CONFIG_HASH not in (each.labels or {})]


def without_service_name(project: docker.Project, services: Sequence[str]) -> set[str]:
    """The services with a container that lacks the service's name on one of its networks.

    When Compose 5 recreates a changed network, it reconnects the existing containers without their aliases.
    """

    def lacks_name(container: _Connected) -> bool:
        service, endpoints = container.label(SERVICE), container.network_settings.networks or {}
        keys = project.services[service].networks.keys() & project.networks.keys()
        names = {project.networks[key].name for key in keys}
        return any(service not in (endpoints[name].aliases or ()) for name in names & endpoints.keys())

    found = docker.containers_of(project.name, _Connected)
    return {each.label(SERVICE) for each in found if each.label(SERVICE) in services and lacks_name(each)}
