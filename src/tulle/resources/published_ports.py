"""Computes which containers (backends) get the connections to each port that the cluster publishes.

There is no separate registry of ports. The result follows from the claims (``port_claims``) in the gossiped
DNS names and the cluster settings, so all hosts compute the same.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, lru_cache
from ipaddress import IPv4Address
from itertools import chain
from typing import NamedTuple

from tulle.mesh.peername import PeerName
from tulle.names.catalog import Catalog, Record, when_ready
from tulle.names.directory import Directory
from tulle.resources.channel import PublishedPort
from tulle.resources.port_claims import WAITING, PortRequest, claim_of_name, claim_of_setting
from tulle.resources.port_forms import Port

MAX_BACKENDS = 1000
"""Maximum backends of one port. Each change of one rewrites a map with eight entries for each."""


class Backend(NamedTuple):
    """A port of a container. ``zone`` is the label of its isolated network in DNS names, or "".

    ``ipv4_only``: it lacks the IPv6 address that follows from ``address``, so it gets no IPv6 clients.
    """

    address: IPv4Address
    port: int
    zone: str = ""
    ipv4_only: bool = False


@dataclass(frozen=True, slots=True)
class Service:
    """The backends of a port."""

    name: str  # their DNS name, without the domain
    targets: frozenset[Backend]
    others: tuple[str, ...] = ()  # the names that wait for the same port
    projects: tuple[str, ...] = ()  # the Compose projects with ``name``, if several; the first has the port
    left_out: int = 0  # the number of backends beyond ``MAX_BACKENDS``
    place: int = 0  # of ``name`` in the queue


def reachable_over(version: int, targets: frozenset[Backend]) -> frozenset[Backend]:
    """The backends that can serve clients of an IP version: the kernel does not translate between them."""
    return targets if version == 4 else frozenset(target for target in targets if not target.ipv4_only)


class _NamedClaim(NamedTuple):
    claim: PortRequest
    dns_name: str  # of its backends, without the domain: the claim's own name, or a setting's ``name``


_ByProject = Mapping[str, Sequence[Record]]
"""The DNS records of one name, by Compose project."""
_Claimants = Sequence[tuple[PortRequest, _ByProject]]
_NO_PROJECT = ""


def _claims(
    domain: str, claim_names: Iterable[str], settings: Iterable[PublishedPort]
) -> Iterator[_NamedClaim]:
    for dns_name in sorted(set(map(when_ready, claim_names))):  # a name that is not ready keeps its place
        if (claim := claim_of_name(dns_name, domain)) is not None:
            yield _NamedClaim(claim, dns_name.removesuffix(f".{domain}"))
    for claim in map(claim_of_setting, settings):
        yield _NamedClaim(claim, claim.name)


def services(
    directory: Directory,
    domain: str,
    zones: Mapping[str, bool],
    claim_names: Iterable[str],
    settings: Iterable[PublishedPort],
    can_serve_remote_clients: Callable[[PeerName], bool],
) -> dict[Port, Service]:
    """The backends of the ports that these ``claim_names`` (of ``Directory.services``) and settings claim.
    ``zones``: the DNS labels of the isolated networks, each with whether it is internal, and so serves none.

    Each container gets connections at one port: the port in its own label, or else in the first setting.
    ``can_serve_remote_clients``: whether the containers of a host can serve external clients that
    connect to other hosts.
    """
    domain = domain.lower().rstrip(".")
    queues: dict[Port, list[_NamedClaim]] = {}
    for named in _claims(domain, claim_names, settings):
        if named.claim.place != WAITING:
            queues.setdefault(named.claim.port, []).append(named)

    catalog = Catalog(directory)
    project_of = cache(catalog.project_of)

    @cache
    def replicas(name: str) -> _ByProject:
        """Containers that cannot serve still keep their project's place."""
        by_project: dict[str, list[Record]] = {}
        for record in catalog.named(f"{name}.{domain}."):
            usable = by_project.setdefault(project_of(record.origin, record.container, record.address), [])
            if can_serve_remote_clients(record.origin):
                usable.append(record)
        return by_project

    return {port: _service(queue, replicas, catalog, zones) for port, queue in queues.items()}


def _service(
    queue: Sequence[_NamedClaim],
    replicas: Callable[[str], _ByProject],
    catalog: Catalog,
    zones: Mapping[str, bool],
) -> Service:
    """The first name in a port's queue gets the port. Of its Compose projects, only the first serves it."""
    winner, *waiting = dict.fromkeys(claim.name for claim, _ in sorted(queue))
    claimants = [(claim, replicas(dns_name)) for claim, dns_name in queue if claim.name == winner]
    projects = _projects_in_order(claimants)
    zone = _zone_in(winner, zones)
    is_internal = zones.get(zone, False)
    target_ports = {} if is_internal else _target_ports(claimants, (_NO_PROJECT, *projects[:1]))
    serving = _serving_addresses(catalog, target_ports)
    return Service(
        name=winner,
        targets=frozenset([_backend(address, port, zone) for address, port in serving[:MAX_BACKENDS]]),
        others=tuple(waiting),
        projects=projects if len(projects) > 1 else (),
        left_out=max(0, len(serving) - MAX_BACKENDS),
        place=min(claim.place for claim, _ in queue),
    )


def _projects_in_order(claimants: _Claimants) -> tuple[str, ...]:
    """The Compose projects, by their place in the queue."""
    places = [(claim.place, project) for claim, by_project in claimants for project in by_project]
    return tuple(dict.fromkeys(project for _, project in sorted(places) if project != _NO_PROJECT))


def _target_ports(claimants: _Claimants, projects: Sequence[str]) -> dict[Record, int]:
    """The container port for each record of these projects. The first claim takes precedence."""
    ports: dict[Record, int] = {}
    for claim, by_project in claimants:
        for project in projects:
            for record in by_project.get(project, ()):
                ports.setdefault(record, claim.target)
    return ports


def _serving_addresses(catalog: Catalog, target_ports: Mapping[Record, int]) -> list[tuple[int, int]]:
    """The addresses that get new connections, sorted, each with the port of its first record."""
    by_address: dict[int, int] = {}
    for record in catalog.serving(target_ports):
        by_address.setdefault(record.address, target_ports[record])
    return sorted(by_address.items())


def running_backends(
    directory: Directory,
    domain: str,
    zones: Container[str],
    claim_names: Iterable[str],
    settings: Iterable[PublishedPort],
) -> dict[Port, set[Backend]]:
    """All containers that may have open connections through each port, even if they get no new connections:
    they are unhealthy, stopping, or on a drained host."""
    domain = domain.lower().rstrip(".")
    addresses = cache(Catalog(directory).addresses)
    backends: dict[Port, set[Backend]] = {}
    for claim, name in _claims(domain, claim_names, settings):
        zone = _zone_in(claim.name, zones)
        if found := [_backend(address, claim.target, zone) for address in addresses(f"{name}.{domain}.")]:
            backends.setdefault(claim.port, set()).update(found)
    return backends


@lru_cache(1024)  # many ports have the same backends
def _backend(address: int, port: int, zone: str) -> Backend:
    return Backend(IPv4Address(address), port, zone)


def _zone_in(name: str, zones: Container[str]) -> str:
    _, dot, last = name.rpartition(".")
    return last if dot and last in zones else ""


def overridden(places: Mapping[Port, int]) -> dict[Port, list[Port]]:
    """For each port that overlaps others, the ports that take precedence, the same on all hosts.

    The earlier of their ``places`` in the queue decides. On a tie, the plain form comes first, and then
    the shorter range.
    """
    if not any(port.is_extended for port in places):
        return {}  # plain ports never overlap
    ranges = [port for port in places if port.size > 1]
    singles: dict[int, list[Port]] = {}
    for port in places:
        if port.size == 1:
            singles.setdefault(port.number, []).append(port)

    def rank(port: Port) -> tuple[int, bool, int, Port]:
        return places[port], port.is_extended, port.size, port

    found = {}
    for port in places:
        near = chain(singles[port.number], ranges) if port.size == 1 else places  # all that could overlap it
        if winners := [other for other in near if other.overlaps(port) and rank(other) < rank(port)]:
            found[port] = sorted(winners)
    return found
