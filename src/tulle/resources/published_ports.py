"""Computes which containers (backends) get the connections to each port that the cluster publishes.

There is no separate registry of ports. The result follows from the requests (``port_claims``) in the gossiped
container records and the cluster settings, so all hosts compute the same backends.

A request asks that a port forwards to the containers with one DNS name, its *candidates*. The requests for a
port form its *queue*, ordered by their ``place`` and then by name, and the first name gets the port. The
place ``WAITING`` marks a request whose port belongs to another Compose project: it gets no new connections.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, lru_cache
from ipaddress import IPv4Address
from itertools import chain
from typing import NamedTuple

from tulle.mesh.peername import PeerName
from tulle.names.catalog import Catalog
from tulle.resources.channel import PublishedPort
from tulle.resources.port_catalog import Candidate, PortCatalog
from tulle.resources.port_claims import WAITING, PortRequest, claim_of_setting
from tulle.resources.port_forms import Port

MAX_BACKENDS = 1000
"""The limit for one port's backends. Any change of them rewrites a map with eight entries per backend."""


class Backend(NamedTuple):
    """A port of a container. ``zone`` is the DNS subdomain of its isolated network; "" on the shared network.

    ``ipv4_only``: the container lacks the IPv6 address derived from ``address``, so it gets no IPv6 clients.
    """

    address: IPv4Address
    port: int
    zone: str = ""
    ipv4_only: bool = False


@dataclass(frozen=True, slots=True)
class Service:
    """The containers that have won a port in its queue (``port_queue``)."""

    name: str  # their DNS name, without the domain
    targets: frozenset[Backend]  # the backends that get new connections
    others: tuple[str, ...] = ()  # the names that wait for the same port
    projects: tuple[str, ...] = ()  # the Compose projects with ``name``, if several; the first has the port
    left_out: int = 0  # the number of backends beyond ``MAX_BACKENDS``
    place: int = 0  # the position of ``name`` in the queue


def reachable_over(version: int, targets: frozenset[Backend]) -> frozenset[Backend]:
    """The backends that can serve clients of an IP version: the kernel does not translate IPv6 to IPv4."""
    return targets if version == 4 else frozenset(target for target in targets if not target.ipv4_only)


_Requesters = tuple[PortRequest, Sequence[Candidate]]
"""A request with the containers to which it applies."""
_NO_PROJECT = ""
"""The ``Candidate.project`` of a container without a Compose project. In contrast, None means unknown."""


def _requests(
    catalog: PortCatalog, ports: Iterable[Port], settings: Iterable[PublishedPort]
) -> Iterator[_Requesters]:
    """The requests that labels make for these ports, followed by the request of each setting."""
    for port in ports:
        yield from sorted(catalog.requests(port).items())
    named = cache(catalog.named)
    for request in map(claim_of_setting, settings):
        yield request, named(request.name)


def services(
    catalog: PortCatalog,
    zones: Mapping[str, bool],
    ports: Iterable[Port],
    settings: Iterable[PublishedPort],
    can_serve_remote_clients: Callable[[PeerName], bool],
) -> dict[Port, Service]:
    """The ``Service`` for each of the ``ports`` that a label requests, and for the port of each setting.

    ``zones``: the subdomains of the isolated networks, each with whether the network is internal. Containers
    on an internal network are never backends. ``can_serve_remote_clients``: whether the containers of a host
    can serve external clients that connect to other hosts.

    If several requests forward one published port to different ports of a container, the container's own
    label takes precedence, and otherwise the first setting.
    """
    queues: dict[Port, list[_Requesters]] = {}
    for request, candidates in _requests(catalog, ports, settings):
        if request.place != WAITING:
            queues.setdefault(request.port, []).append((request, candidates))
    names = Catalog(catalog.directory)
    return {port: _service(queue, names, zones, can_serve_remote_clients) for port, queue in queues.items()}


def _service(
    queue: Sequence[_Requesters],
    names: Catalog,
    zones: Mapping[str, bool],
    can_serve_remote_clients: Callable[[PeerName], bool],
) -> Service:
    """Choose a port's backends from its queue: the containers with the first name.

    If several Compose projects have that name, only the first project gets the port. A project keeps its
    place even if none of its containers can serve.
    """
    requests = sorted(request for request, _ in queue)
    winner, *waiting = dict.fromkeys(request.name for request in requests)
    of_winner = [
        (request, each) for request, candidates in queue if request.name == winner for each in candidates
    ]
    # The winner's known Compose projects, in the order of their best places.
    places = sorted({(request.place, each.project) for request, each in of_winner if each.project})
    projects = tuple(dict.fromkeys(project for _, project in places))
    zone = _zone_in(winner, zones)
    # A container whose project is unknown (None) may be a rival, so it serves only if no project is known.
    first_project = projects[0] if projects else None
    is_internal = zones.get(zone)
    target_ports: dict[Candidate, int] = {}
    if not is_internal:
        for request, each in of_winner:
            if each.project in (_NO_PROJECT, first_project) and can_serve_remote_clients(each.origin):
                target_ports.setdefault(each, request.target)
    serving = _serving_addresses(names, target_ports)
    return Service(
        name=winner,
        targets=frozenset([_backend(address, port, zone) for address, port in serving[:MAX_BACKENDS]]),
        others=tuple(waiting),
        projects=projects if len(projects) > 1 else (),
        left_out=max(0, len(serving) - MAX_BACKENDS),
        place=requests[0].place,
    )


def _serving_addresses(names: Catalog, target_ports: Mapping[Candidate, int]) -> list[tuple[int, int]]:
    """The addresses that get new connections, sorted, each with the port of its first request.

    ``names.serving`` keeps the ready containers, and avoids drained and failed hosts if there are others.
    """
    by_address: dict[int, int] = {}
    for candidate in names.serving(target_ports):
        by_address.setdefault(candidate.address, target_ports[candidate])
    return sorted(by_address.items())


def running_backends(
    catalog: PortCatalog, zones: Container[str], ports: Iterable[Port], settings: Iterable[PublishedPort]
) -> dict[Port, set[Backend]]:
    """All containers that may have open connections through each port.

    That includes containers that get no new connections: unhealthy or stopping ones, and those on drained
    hosts.
    """
    backends: dict[Port, set[Backend]] = {}
    for request, candidates in _requests(catalog, ports, settings):
        zone = _zone_in(request.name, zones)
        if found := [_backend(each.address, request.target, zone) for each in candidates]:
            backends.setdefault(request.port, set()).update(found)
    return backends


@lru_cache(1024)  # many ports have the same backends
def _backend(address: int, port: int, zone: str) -> Backend:
    return Backend(IPv4Address(address), port, zone)


def _zone_in(name: str, zones: Container[str]) -> str:
    """``shop`` for ``web.shop``, if that is one of the ``zones``; "" for a name on the shared network."""
    _, dot, last = name.rpartition(".")
    return last if dot and last in zones else ""


def overridden(places: Mapping[Port, int]) -> dict[Port, list[Port]]:
    """For each port, the overlapping ports that take precedence over it, if any. All hosts agree on that.

    ``places`` has each port's place in the queue, and the earlier place wins. On a tie, a plain port (one
    without a range, address or affinity) wins, and otherwise the shorter range.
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
